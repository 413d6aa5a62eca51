// The tables and functions in which PostgreSQL keeps stored responses. See docs/dev/RECORDS.md.
//
// Each write is one call of a function. So it takes one round trip, and a server that freezes holds
// no lock. Each function first locks the only row of `kvasir_store`, which orders all writes: the
// quota is exact, and deadlocks are impossible. Reads take no lock.
// Stamps and expiry follow the database's clock, so a server with a wrong clock erases nothing.
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_SCHEMA_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_SCHEMA_H_

namespace kvasir {

// Creates what is missing. The advisory lock, "kvasir" in ASCII, orders servers that start together.
inline constexpr const char* kPostgresSchema = R"sql(DO $schema$ BEGIN
PERFORM pg_advisory_xact_lock(x'6b7661736972'::bigint);
IF EXISTS (SELECT FROM pg_tables
           WHERE tablename = 'kvasir_store' AND schemaname = ANY (current_schemas(false))) THEN
  RETURN;
END IF;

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
CREATE INDEX ON kvasir_responses (owner, used_at);
CREATE INDEX ON kvasir_responses (expires_at);

-- Keeps the sums right, also when an operator deletes rows.
CREATE OR REPLACE FUNCTION kvasir_charge() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
  r kvasir_responses := coalesce(NEW, OLD);
  change bigint := 512 + coalesce(octet_length(r.sealed), 0);
BEGIN
  IF TG_OP = 'TRUNCATE' THEN
    UPDATE kvasir_store SET bytes = 0;
    DELETE FROM kvasir_shares;
    RETURN NULL;
  END IF;
  IF TG_OP = 'DELETE' THEN change := -change; END IF;
  UPDATE kvasir_store SET bytes = bytes + change;
  INSERT INTO kvasir_shares AS s VALUES (r.account, r.owner, change)
    ON CONFLICT (account, owner) DO UPDATE SET bytes = s.bytes + change;
  DELETE FROM kvasir_shares WHERE account = r.account AND owner = r.owner AND bytes = 0;
  RETURN NULL;
END $$;
CREATE TRIGGER charge AFTER INSERT OR DELETE ON kvasir_responses FOR EACH ROW EXECUTE FUNCTION kvasir_charge();
CREATE TRIGGER reset AFTER TRUNCATE ON kvasir_responses EXECUTE FUNCTION kvasir_charge();

-- Displaces the least recently used conversations of the largest owner in the largest account.
-- Returns the number of responses. A lowered quota is reached in steps of 1 MiB, to keep calls short.
CREATE OR REPLACE FUNCTION kvasir_displace(bytes_before bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  victim text;
  row_count bigint := 1;
  displaced bigint := 0;
BEGIN
  WHILE row_count > 0 AND (SELECT bytes > greatest(max_bytes, bytes_before - (1 << 20)) FROM kvasir_store) LOOP
    SELECT owner INTO victim FROM kvasir_shares
      ORDER BY sum(bytes) OVER (PARTITION BY account) DESC, bytes DESC LIMIT 1;
    WITH gone AS (
      DELETE FROM kvasir_responses
      WHERE owner = victim AND used_at = (SELECT min(used_at) FROM kvasir_responses WHERE owner = victim)
      RETURNING sealed IS NOT NULL AS is_text)
    SELECT count(*), displaced + count(*) FILTER (WHERE is_text) INTO row_count, displaced FROM gone;
  END LOOP;
  RETURN displaced;
END $$;

-- A name keeps its first text. If the new text is itself displaced, the error brings the others back.
CREATE OR REPLACE FUNCTION kvasir_put(_name text, _scope text, _owner text, _account text, _model text,
                                      _used_at bigint, _sealed bytea) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  store kvasir_store;
  displaced bigint;
BEGIN
  SELECT * INTO store FROM kvasir_store FOR UPDATE;
  IF EXISTS (SELECT FROM kvasir_responses WHERE name = _name AND sealed IS NULL) THEN
    RAISE configuration_limit_exceeded USING MESSAGE = 'its id was deleted';
  END IF;
  INSERT INTO kvasir_responses VALUES (_name, _scope, _owner, _account, _model, _used_at, _sealed)
    ON CONFLICT DO NOTHING;
  displaced := kvasir_displace(store.bytes);
  IF NOT EXISTS (SELECT FROM kvasir_responses WHERE name = _name) THEN
    RAISE configuration_limit_exceeded USING MESSAGE = format(
      'it does not fit its key''s share of the %s for stored responses', pg_size_pretty(store.max_bytes));
  END IF;
  RETURN displaced;
END $$;

-- It does not wait for the disk: the turn's own response follows, and its commit flushes both.
CREATE OR REPLACE FUNCTION kvasir_renew(names text[], _used_at bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  SET LOCAL synchronous_commit = off;
  PERFORM FROM kvasir_store FOR UPDATE;
  UPDATE kvasir_responses SET used_at = greatest(used_at, _used_at), expires_at = DEFAULT
    WHERE name = ANY (names) AND sealed IS NOT NULL AND expires_at > now();
END $$;

-- Erases the text `_name`, or some texts that the scope or owner `cleared` had `age_us` ago.
-- Returns NULL while more may remain, and then the number of responses that the tombstone displaced.
CREATE OR REPLACE FUNCTION kvasir_erase(_name text, _scope text, _owner text, _account text, _model text,
    _used_at bigint, cleared text, age_us bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  ordered_at timestamptz := now() - age_us * interval '1 microsecond';
  bytes_before bigint;
  earlier timestamptz;
BEGIN
  SELECT bytes INTO bytes_before FROM kvasir_store FOR UPDATE;
  DELETE FROM kvasir_responses WHERE name = ANY (ARRAY(
    SELECT name FROM kvasir_responses WHERE cleared <> '' AND (scope = cleared OR owner = cleared)
      AND _model IN ('', model) AND stamp <= ordered_at AND sealed IS NOT NULL LIMIT 100));
  IF FOUND THEN RETURN NULL; END IF;
  DELETE FROM kvasir_responses WHERE name = _name RETURNING stamp INTO earlier;
  INSERT INTO kvasir_responses
    VALUES (_name, _scope, _owner, _account, _model, _used_at, NULL, greatest(earlier, ordered_at));
  RETURN kvasir_displace(bytes_before);
END $$;

-- Deletes some expired rows, and returns the number of responses among them.
CREATE OR REPLACE FUNCTION kvasir_expire() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  expired bigint := 0;
BEGIN
  IF (SELECT min(expires_at) FROM kvasir_responses) <= now() THEN
    PERFORM FROM kvasir_store FOR UPDATE;
    WITH gone AS (
      DELETE FROM kvasir_responses WHERE name = ANY (ARRAY(
        SELECT name FROM kvasir_responses WHERE expires_at <= now() ORDER BY expires_at LIMIT 100))
      RETURNING sealed IS NOT NULL AS is_text)
    SELECT count(*) FILTER (WHERE is_text) INTO expired FROM gone;
  END IF;
  RETURN expired;
END $$;
END $schema$)sql";

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_SCHEMA_H_
