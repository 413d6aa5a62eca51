// The tables in which PostgreSQL keeps stored responses, and the triggers that keep their sums.
//
//   kvasir_responses  A row is the *text* of a response, or a *tombstone* that records an erasure.
//                     It belongs to an `account` (an API key), an `owner` (a client of that key)
//                     and a `scope` (that key with one cache salt). These, `model` and the row's
//                     key `name` are hashes (store/records/record.h). `sealed` is the text with a
//                     checksum, or encrypted. `stamp` orders texts and erasures. `used_at`, in Unix
//                     microseconds, orders evictions, which the SQL calls *displacing*.
//   kvasir_shares     The bytes and tombstones of each owner, for the quota. A text counts with its
//                     size plus 512 bytes for its row.
//   kvasir_store      One row with the schema's version, the quota, and the sums of all owners.
//
// A write does not update the sums themselves. It adds its change to rows of kvasir_shares with the
// present *batch* number, the open batch. About once a second, kvasir_close_batch
// (postgres_functions.h) adds those rows to the sums, and opens the next batch.
//
// A dump of Kvasir 0.5.0 must still be restored, and `pg_restore --clean` drops its objects by
// name. So no table, index or trigger of 0.5.0 is renamed, and no table or view is added. See
// docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_SCHEMA_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_SCHEMA_H_

namespace kvasir {

// Returns one row with two columns, each "true" or "false": whether the tables exist, and whether
// they have been migrated from the form of 0.5.0.
inline constexpr const char* kPostgresState = R"sql(
SELECT (to_regclass('kvasir_store') IS NOT NULL)::text, EXISTS (
  SELECT FROM pg_attribute WHERE attrelid = to_regclass('kvasir_store') AND attname = 'batch')::text)sql";

// The body of a DO block with the variable `may_create`. It creates the tables as 0.5.0 had them, and
// migrates them. The advisory lock, "kvasir" in ASCII, orders servers that start together.
// The setting `kvasir.counting` is on while a function rewrites kvasir_shares, so that the trigger
// `restore` does not take those rows for a dump's and drop them.
inline constexpr const char* kPostgresTables = R"sql(
PERFORM pg_advisory_xact_lock(x'6b7661736972'::bigint);
SET LOCAL lock_timeout = '500ms';  -- Other servers' reads queue behind a migration that waits.
IF may_create AND NOT EXISTS (SELECT FROM pg_tables
    WHERE tablename = 'kvasir_store' AND schemaname = ANY (current_schemas(false))) THEN
  CREATE TABLE kvasir_store (version int PRIMARY KEY, max_bytes bigint NOT NULL, bytes bigint NOT NULL);
  INSERT INTO kvasir_store VALUES (1, 1 << 30, 0);
  CREATE TABLE kvasir_shares (account text, owner text, bytes bigint NOT NULL, PRIMARY KEY (account, owner));
  CREATE TABLE kvasir_responses (
    name text PRIMARY KEY, scope text NOT NULL, owner text NOT NULL, account text NOT NULL,
    model text NOT NULL, used_at bigint NOT NULL,
    sealed bytea,  -- NULL in a tombstone.
    stamp timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz NOT NULL DEFAULT now() + interval '720 hours');
  CREATE INDEX ON kvasir_responses (scope);
  CREATE INDEX ON kvasir_responses (expires_at);
ELSE
  IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('kvasir_store') AND attname = 'batch') THEN
    RETURN;
  END IF;
  LOCK kvasir_store, kvasir_responses, kvasir_shares;
  -- These fail in the middle of a restore, which creates the triggers last.
  DROP TRIGGER reset ON kvasir_responses;
  DROP TRIGGER charge ON kvasir_responses;
  DROP INDEX kvasir_responses_owner_used_at_idx;
  PERFORM set_config('search_path', relnamespace::regnamespace::text, true)
    FROM pg_class WHERE oid = 'kvasir_store'::regclass;
END IF;

ALTER TABLE kvasir_store
  ADD tombstones bigint NOT NULL DEFAULT 0,  -- Like `bytes`, without the open batch.
  ADD batch bigint NOT NULL DEFAULT 1,       -- The open batch of kvasir_shares.
  ADD next_max_bytes bigint,                 -- A lower quota, which waits until `next_at`.
  ADD next_at timestamptz;
-- Batch 0 has each owner's sums, and the open batch has their changes in the last second or so.
-- Half of each page stays free, so that a row can be updated on a full disk.
TRUNCATE kvasir_shares;
ALTER TABLE kvasir_shares
  ADD tombstones bigint NOT NULL DEFAULT 0, ADD batch bigint NOT NULL DEFAULT 0,
  DROP CONSTRAINT kvasir_shares_pkey, ADD PRIMARY KEY (batch, account, owner), SET (fillfactor = 50);
ALTER TABLE kvasir_responses
  ADD kept_by text,  -- A later text of the conversation. This one then has no expiry of its own.
  ADD clears text;   -- In a tombstone: the scope or owner whose texts are still being deleted.
CREATE INDEX kvasir_responses_owner_used_at_idx ON kvasir_responses (owner, used_at) WHERE sealed IS NOT NULL;
CREATE INDEX kvasir_responses_tombstones_idx ON kvasir_responses (owner, used_at) WHERE sealed IS NULL;
CREATE INDEX ON kvasir_responses (kept_by) WHERE kept_by IS NOT NULL;
CREATE INDEX ON kvasir_responses (clears) WHERE clears IS NOT NULL;

-- Computes the sums from the rows.
CREATE OR REPLACE FUNCTION kvasir_recount() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM FROM kvasir_store FOR UPDATE;
  SET LOCAL kvasir.counting = on;
  DELETE FROM kvasir_shares;
  INSERT INTO kvasir_shares
    SELECT account, owner, coalesce(sum(512 + octet_length(sealed)), 0), count(*) - count(sealed)
    FROM kvasir_responses GROUP BY account, owner;
  UPDATE kvasir_store SET (bytes, tombstones) =
    (SELECT coalesce(sum(bytes), 0), coalesce(sum(tombstones), 0) FROM kvasir_shares);
  SET LOCAL kvasir.counting = off;
END $$;
PERFORM kvasir_recount();

-- An open snapshot keeps the rows of all earlier batches, and only the index avoids them.
CREATE OR REPLACE FUNCTION kvasir_bytes() RETURNS bigint LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
BEGIN
  RETURN (SELECT bytes + (SELECT coalesce(sum(bytes), 0) FROM kvasir_shares WHERE batch = store.batch)
          FROM kvasir_store store);
END $$;

-- Keeps the sums right, also when an operator deletes or restores rows, with any search path.
CREATE OR REPLACE FUNCTION kvasir_charge() RETURNS trigger LANGUAGE plpgsql SET search_path = '' AS $$
DECLARE
  sign int := CASE TG_OP WHEN 'DELETE' THEN -1 ELSE 1 END;
  open_batch bigint;
  change record;
BEGIN
  PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
  IF TG_OP = 'TRUNCATE' THEN
    PERFORM kvasir_recount();
    RETURN NULL;
  END IF;
  IF NOT EXISTS (SELECT FROM changed) THEN RETURN NULL; END IF;
  IF TG_OP = 'DELETE' THEN
    BEGIN  -- EXECUTE plans for the number of rows. kvasir_tend finds the texts that this misses.
      EXECUTE 'UPDATE kvasir_responses r SET kept_by = c.kept_by, used_at = c.used_at, expires_at = c.expires_at
               FROM changed c WHERE r.kept_by = c.name';
    EXCEPTION WHEN disk_full THEN NULL;
    END;
  END IF;
  SELECT batch INTO open_batch FROM kvasir_store FOR UPDATE;  -- A restore may bring that row later.
  FOR change IN SELECT account, owner, sign * coalesce(sum(512 + octet_length(sealed)), 0) AS bytes,
      sign * (count(*) - count(sealed)) AS tombstones FROM changed GROUP BY account, owner LOOP
    BEGIN
      INSERT INTO kvasir_shares AS s
        VALUES (change.account, change.owner, change.bytes, change.tombstones, coalesce(open_batch, 0))
        ON CONFLICT (batch, account, owner)
        DO UPDATE SET bytes = s.bytes + change.bytes, tombstones = s.tombstones + change.tombstones;
    EXCEPTION WHEN disk_full THEN
      UPDATE kvasir_shares SET bytes = bytes + change.bytes, tombstones = tombstones + change.tombstones
        WHERE (batch, account, owner) = (0, change.account, change.owner);
      IF NOT FOUND THEN RAISE; END IF;
      UPDATE kvasir_store SET bytes = bytes + change.bytes, tombstones = tombstones + change.tombstones;
    END;
  END LOOP;
  RETURN NULL;
END $$;
CREATE TRIGGER charge AFTER INSERT ON kvasir_responses REFERENCING NEW TABLE AS changed EXECUTE FUNCTION kvasir_charge();
CREATE TRIGGER refund AFTER DELETE ON kvasir_responses REFERENCING OLD TABLE AS changed EXECUTE FUNCTION kvasir_charge();
CREATE TRIGGER reset AFTER TRUNCATE ON kvasir_responses EXECUTE FUNCTION kvasir_charge();

-- A restore of only rows brings sums that the triggers above have counted already. Only its quota is new.
CREATE OR REPLACE FUNCTION kvasir_restore() RETURNS trigger LANGUAGE plpgsql SET search_path = '' AS $$
BEGIN
  PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
  IF TG_TABLE_NAME = 'kvasir_shares' THEN RETURN NULL; END IF;
  UPDATE kvasir_store SET max_bytes = NEW.max_bytes;
  IF FOUND THEN RETURN NULL; END IF;
  NEW.batch := (SELECT greatest(max(batch), 1) FROM kvasir_shares);
  SELECT coalesce(sum(bytes), 0), coalesce(sum(tombstones), 0) INTO NEW.bytes, NEW.tombstones
    FROM kvasir_shares WHERE batch = 0;
  RETURN NEW;
END $$;
CREATE TRIGGER restore BEFORE INSERT ON kvasir_store FOR EACH ROW EXECUTE FUNCTION kvasir_restore();
CREATE TRIGGER restore BEFORE INSERT ON kvasir_shares FOR EACH ROW
  WHEN (pg_trigger_depth() = 0 AND current_setting('kvasir.counting', true) IS DISTINCT FROM 'on')
  EXECUTE FUNCTION kvasir_restore();

-- A quota that would displace responses waits for an hour, and any other quota cancels it.
CREATE OR REPLACE FUNCTION kvasir_delay_quota() RETURNS trigger LANGUAGE plpgsql SET search_path = '' AS $$
BEGIN
  PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
  NEW.next_at := CASE NEW.max_bytes WHEN OLD.next_max_bytes THEN OLD.next_at ELSE now() + interval '1 hour' END;
  IF NEW.max_bytes < least(OLD.max_bytes, kvasir_bytes()) AND NEW.next_at > now() THEN
    NEW.next_max_bytes := NEW.max_bytes;
    NEW.max_bytes := OLD.max_bytes;
  ELSE
    NEW.next_max_bytes := NULL;
    NEW.next_at := NULL;
  END IF;
  RETURN NEW;
END $$;
CREATE TRIGGER quota BEFORE UPDATE OF max_bytes ON kvasir_store FOR EACH ROW EXECUTE FUNCTION kvasir_delay_quota();
)sql";

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_SCHEMA_H_
