// The SQL functions through which servers write stored responses to the tables of
// postgres_schema.h.
//
// That file defines the terms. In short, a row is the *text* of a response, or a *tombstone* that
// records an erasure. It belongs to an `account` (an API key), an `owner` (a client of that key)
// and a `scope` (that key with one cache salt). The latest text of a conversation *keeps* the
// earlier ones, which expire with it. To *displace* is to evict for the quota. The open *batch* has
// the recent changes of each owner's size, which are not in the sums yet.
//
// Each write is one call, so a server that freezes holds no lock. A lock on the only row of
// `kvasir_store` orders all writes, which makes the quota exact. Reads take no lock.
//
// A write brings a *stamp*: a time that its server has read from the database's clock beforehand.
// So it keeps its place in the order however late it arrives, and a server with a wrong clock
// erases nothing.
//
// The parameters have the names of their columns, and these are the others:
//
//   stamp_us     the stamp, in Unix microseconds
//   clear_names  the names of the tombstones that would clear the new text (Record::ClearNames)
//   cleared      the scope or owner to clear, or '' to delete one text (Record::cleared)
//
// The numbers in the SQL:
//
//   6                    the triggers that postgres_schema.h creates
//   9223372036854775807  the largest bigint: a kept text is never the least recently used one
//   max_bytes / 2048     the most tombstones: a quarter of the quota, at 512 bytes for each
//   131072               the same for small quotas: 64 MiB of tombstones
//   size / 32            the SHA-256 digests that make `size` incompressible bytes
//   100, 1000, 16 << 20  the rows or bytes of one step, which keep the lock short
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_FUNCTIONS_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_FUNCTIONS_H_

namespace kvasir {

// Follows kPostgresTables in the same DO block.
inline constexpr const char* kPostgresFunctions = R"sql(
CREATE OR REPLACE FUNCTION kvasir_us(timestamptz) RETURNS bigint LANGUAGE sql
  AS 'SELECT (extract(epoch FROM $1) * 1e6)::bigint';

-- The clock in Unix microseconds. It fails during a restore, which drops the triggers first and
-- creates them last, so that a response that is yet to come does not seem deleted.
CREATE OR REPLACE FUNCTION kvasir_now() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  IF 6 > (SELECT count(*) FROM pg_trigger WHERE tgrelid IN (
      to_regclass('kvasir_store'), to_regclass('kvasir_shares'), to_regclass('kvasir_responses'))) THEN
    RAISE 'Kvasir''s tables are incomplete; finish their restore';
  END IF;
  RETURN kvasir_us(clock_timestamp());
END $$;

-- Returns the quota. Only an operator can hold a lock that is needed after this one. The short wait
-- makes the server give way before a deadlock aborts the operator's statement.
CREATE OR REPLACE FUNCTION kvasir_lock() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  quota bigint;
BEGIN
  SELECT max_bytes INTO quota FROM kvasir_store FOR UPDATE;
  IF NOT FOUND THEN RAISE 'kvasir_store is empty; finish its restore'; END IF;
  PERFORM kvasir_now();
  SET LOCAL lock_timeout = '200ms';
  RETURN quota;
END $$;

-- Deletes these rows with all the texts that they keep, and returns the number of responses.
CREATE OR REPLACE FUNCTION kvasir_drop(names text[]) RETURNS bigint LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
DECLARE
  dropped bigint;
BEGIN
  WITH RECURSIVE tree(name) AS (
    SELECT unnest(names)
    UNION SELECT unnest(ARRAY(SELECT name FROM kvasir_responses WHERE kept_by = tree.name)) FROM tree),
  gone AS (DELETE FROM kvasir_responses WHERE name = ANY (ARRAY(TABLE tree)) RETURNING sealed IS NOT NULL AS is_text)
  SELECT count(*) FILTER (WHERE is_text) INTO dropped FROM gone;
  RETURN dropped;
END $$;

-- Displaces the least recently used conversations of the largest owner in the largest account.
-- Returns the number of responses. A lowered quota is reached in steps of 1 MiB, to keep calls short.
CREATE OR REPLACE FUNCTION kvasir_displace(bytes_before bigint) RETURNS bigint LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
DECLARE
  store kvasir_store;
  victim text;
  dropped bigint := 1;
  displaced bigint := 0;
BEGIN
  SELECT * INTO store FROM kvasir_store;
  WHILE dropped > 0 AND kvasir_bytes() > greatest(store.max_bytes, bytes_before - (1 << 20)) LOOP
    SELECT owner INTO victim FROM kvasir_shares WHERE batch IN (0, store.batch) GROUP BY account, owner
      ORDER BY sum(sum(bytes)) OVER (PARTITION BY account) DESC, sum(bytes) DESC LIMIT 1;
    dropped := kvasir_drop(ARRAY(
      SELECT name FROM kvasir_responses WHERE owner = victim AND sealed IS NOT NULL AND used_at = (
        SELECT min(used_at) FROM kvasir_responses WHERE owner = victim AND sealed IS NOT NULL)));
    displaced := displaced + dropped;
  END LOOP;
  RETURN displaced;
END $$;

-- A name keeps its first text. If the new text is itself displaced, the error brings the others back.
-- Returns the number of displaced responses.
CREATE OR REPLACE FUNCTION kvasir_add(_name text, _scope text, _owner text, _account text, _model text,
    _used_at bigint, _sealed bytea, stamp_us bigint, clear_names text[]) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  _stamp timestamptz := timestamptz 'epoch' + stamp_us * interval '1 microsecond';
  quota bigint := kvasir_lock();
  bytes_before bigint := kvasir_bytes();
  displaced bigint;
BEGIN
  -- A server waits for 5 s after it has sent the text, which may take a second for each megabyte.
  IF kvasir_us(clock_timestamp()) > stamp_us + 5e6 + octet_length(_sealed) THEN
    RAISE query_canceled USING MESSAGE = 'the write arrived too late';
  END IF;
  IF EXISTS (SELECT FROM kvasir_responses WHERE name = ANY (clear_names || _name)
             AND sealed IS NULL AND (name = _name OR stamp >= _stamp)) THEN
    RAISE configuration_limit_exceeded USING MESSAGE = 'its id was deleted or cleared';
  END IF;
  INSERT INTO kvasir_responses VALUES (_name, _scope, _owner, _account, _model, _used_at, _sealed, _stamp)
    ON CONFLICT DO NOTHING;
  displaced := kvasir_displace(bytes_before);
  IF NOT EXISTS (SELECT FROM kvasir_responses WHERE name = _name) THEN
    RAISE configuration_limit_exceeded USING MESSAGE = format(
      'it does not fit its key''s share of the %s for stored responses', pg_size_pretty(quota));
  END IF;
  RETURN displaced;
END $$;

-- Fails if such a text could not be stored, and leaves nothing. On a full disk, only some pages of an
-- index have room, so it needs the text's names.
CREATE OR REPLACE FUNCTION kvasir_probe(_name text, _scope text, _owner text, _account text, size int)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM kvasir_lock();
  INSERT INTO kvasir_responses SELECT _name || '?', _scope, _owner, _account, _name, kvasir_now(),
    string_agg(sha256(int4send(n)), '') FROM generate_series(0, size / 32) n;
  DELETE FROM kvasir_responses WHERE name = _name || '?';
END $$;

-- The latest text gets the new times, and keeps the others. Those that one of `names` keeps already
-- stay as they are, so a turn changes two rows, and one more for each branch that it takes over.
-- It does not wait for the disk: the turn's own response follows, and its commit flushes both.
CREATE OR REPLACE FUNCTION kvasir_renew(names text[], _used_at bigint) RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
DECLARE
  ends text[];
BEGIN
  SET LOCAL synchronous_commit = off;
  PERFORM kvasir_lock();
  SELECT array_agg(name ORDER BY stamp DESC) INTO ends FROM (
    SELECT name, stamp, kept_by FROM kvasir_responses
    WHERE name = ANY (names) AND sealed IS NOT NULL AND expires_at > now() OFFSET 0) history
    WHERE kept_by IS NULL OR kept_by NOT IN (SELECT unnest(names));
  UPDATE kvasir_responses SET kept_by = NULL, expires_at = DEFAULT,
      used_at = CASE WHEN kept_by IS NULL THEN greatest(used_at, _used_at) ELSE _used_at END
    WHERE name = ends[1];
  UPDATE kvasir_responses SET kept_by = ends[1], expires_at = 'infinity', used_at = 9223372036854775807
    WHERE name = ANY (ends[2:]);
END $$;

-- Erases the text `_name`, or a batch of the texts that the scope or owner `cleared` had at the stamp.
-- If more remain, the tombstone hides them and asks kvasir_tend to go on. Deleting needs no room, so
-- a tombstone that does not fit is left out.
CREATE OR REPLACE FUNCTION kvasir_remove(_name text, _scope text, _owner text, _account text, _model text,
    cleared text, stamp_us bigint, OUT is_done boolean, OUT has_tombstone boolean) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
  _stamp timestamptz := timestamptz 'epoch' + stamp_us * interval '1 microsecond';
  names text[];
BEGIN
  PERFORM kvasir_lock();
  DELETE FROM kvasir_responses WHERE name = _name AND sealed IS NOT NULL;
  _stamp := greatest(_stamp, (SELECT stamp FROM kvasir_responses WHERE name = _name));
  WITH covered AS NOT MATERIALIZED (
    SELECT name, scope, owner, octet_length(sealed) AS bytes FROM kvasir_responses
    WHERE cleared <> '' AND _model IN ('', model) AND stamp <= _stamp AND sealed IS NOT NULL),
  batch AS (
    SELECT name, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes < 16 << 20 AS fits FROM (
      SELECT * FROM covered WHERE scope = cleared UNION ALL
      SELECT * FROM covered WHERE owner = cleared AND scope <> cleared LIMIT 1000) candidates)
  SELECT array_agg(name) FILTER (WHERE fits), count(*) < 1000 AND bool_and(fits) IS NOT FALSE
    INTO names, is_done FROM batch;
  DELETE FROM kvasir_responses WHERE name = ANY (names);
  BEGIN
    INSERT INTO kvasir_responses (name, scope, owner, account, model, used_at, stamp, clears)
      VALUES (_name, _scope, _owner, _account, _model, kvasir_us(now()), _stamp, CASE WHEN NOT is_done THEN cleared END)
      ON CONFLICT (name) DO UPDATE
      SET (used_at, stamp, expires_at, clears) = (excluded.used_at, _stamp, excluded.expires_at, excluded.clears);
    has_tombstone := true;
  EXCEPTION WHEN disk_full THEN
    has_tombstone := false;
    DELETE FROM kvasir_responses WHERE name = _name AND is_done AND clears IS NOT NULL;
  END;
END $$;

-- Does a batch of each kind of background work. It takes the lock only if there is some.
CREATE OR REPLACE FUNCTION kvasir_tend(OUT expired bigint, OUT dropped_tombstones bigint, OUT has_more boolean)
LANGUAGE plpgsql SET enable_seqscan = off SET jit = off SET lock_timeout = '200ms' AS $$
DECLARE
  store kvasir_store;
  sweep kvasir_responses;
  orphans text[];
BEGIN
  PERFORM kvasir_now();
  SET LOCAL synchronous_commit = off;
  SELECT 0, 0, false INTO expired, dropped_tombstones, has_more;
  SELECT * INTO STRICT store FROM kvasir_store;
  -- A full disk or a partial restore can leave a text without its keeper. Names are random, so this
  -- samples all of them in time.
  orphans := ARRAY(SELECT name FROM (
    SELECT name, kept_by FROM kvasir_responses WHERE kept_by >= md5(random()::text) ORDER BY kept_by LIMIT 100) sample
    WHERE NOT EXISTS (SELECT FROM kvasir_responses WHERE name = sample.kept_by OFFSET 0));
  IF (orphans <> '{}' OR store.next_at <= now() OR store.tombstones > greatest(131072, store.max_bytes / 2048)
      OR EXISTS (SELECT FROM kvasir_shares WHERE batch = store.batch)
      OR EXISTS (SELECT FROM kvasir_responses WHERE clears IS NOT NULL)
      OR (SELECT min(expires_at) FROM kvasir_responses) <= now()) IS NOT TRUE THEN
    RETURN;
  END IF;
  BEGIN
    PERFORM kvasir_lock();
    LOCK kvasir_responses, kvasir_shares IN ROW EXCLUSIVE MODE;
  EXCEPTION WHEN lock_not_available THEN RETURN;  -- This work can wait.
  END;
  SELECT * INTO sweep FROM kvasir_responses WHERE clears IS NOT NULL LIMIT 1;
  IF FOUND THEN
    PERFORM kvasir_remove(sweep.name, sweep.scope, sweep.owner, sweep.account, sweep.model, sweep.clears,
                          kvasir_us(sweep.stamp));
  END IF;
  expired := kvasir_drop(ARRAY(
    SELECT name FROM kvasir_responses WHERE expires_at <= now() AND clears IS NULL ORDER BY expires_at LIMIT 100));
  BEGIN
    PERFORM kvasir_close_batch();
    UPDATE kvasir_store SET max_bytes = next_max_bytes WHERE next_at <= now();
    UPDATE kvasir_responses r SET kept_by = NULL, expires_at = DEFAULT, used_at = kvasir_us(now())
      WHERE name = ANY (orphans) AND NOT EXISTS (SELECT FROM kvasir_responses WHERE name = r.kept_by OFFSET 0);
    dropped_tombstones := kvasir_bound_tombstones();
  EXCEPTION WHEN disk_full THEN NULL;
  END;
  has_more := sweep.name IS NOT NULL OR expired + dropped_tombstones > 0;
END $$;

-- Adds the open batch to the sums. REQUIRES: the lock.
CREATE OR REPLACE FUNCTION kvasir_close_batch() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  SET LOCAL kvasir.counting = on;
  WITH closed AS (DELETE FROM kvasir_shares WHERE batch = (SELECT batch FROM kvasir_store) RETURNING *),
  added AS (
    INSERT INTO kvasir_shares AS s SELECT account, owner, bytes, tombstones FROM closed
    ON CONFLICT (batch, account, owner)
    DO UPDATE SET bytes = s.bytes + excluded.bytes, tombstones = s.tombstones + excluded.tombstones)
  UPDATE kvasir_store s SET batch = batch + 1, bytes = s.bytes + c.bytes, tombstones = s.tombstones + c.tombstones
    FROM (SELECT sum(bytes) AS bytes, sum(tombstones) AS tombstones FROM closed HAVING count(*) > 0) c;
  DELETE FROM kvasir_shares WHERE batch = 0 AND bytes = 0 AND tombstones = 0;
  SET LOCAL kvasir.counting = off;
END $$;

-- Drops the oldest tombstones of the owner with the most, in the account with the most, and returns
-- their number. REQUIRES: the lock, and no open batch.
CREATE OR REPLACE FUNCTION kvasir_bound_tombstones() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  excess bigint := (SELECT tombstones - greatest(131072, max_bytes / 2048) FROM kvasir_store);
  dropped bigint;
BEGIN
  IF excess <= 0 THEN RETURN 0; END IF;
  DELETE FROM kvasir_responses WHERE name = ANY (ARRAY(
    SELECT name FROM kvasir_responses WHERE sealed IS NULL AND clears IS NULL AND owner = (
      SELECT owner FROM kvasir_shares WHERE batch = 0
      ORDER BY sum(tombstones) OVER (PARTITION BY account) DESC, tombstones DESC LIMIT 1)
    ORDER BY used_at LIMIT least(excess, 1000)));
  GET DIAGNOSTICS dropped = ROW_COUNT;
  RETURN dropped;
END $$;
)sql";

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_FUNCTIONS_H_
