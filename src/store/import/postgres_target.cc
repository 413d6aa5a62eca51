// The ImportTarget for PostgreSQL. Its table and function are no part of the servers' schema.
#include <fmt/ranges.h>

#include "store/import/import_target.h"

namespace kvasir {
namespace {

// `headers` has a line for each text, which ends with the number of its bytes in `texts`.
constexpr const char* kPostgresImportSchema = R"sql(
DO $schema$ BEGIN
PERFORM pg_advisory_xact_lock(x'6b7661736972'::bigint);
IF to_regclass('kvasir_imports') IS NOT NULL THEN RETURN; END IF;
CREATE TABLE kvasir_imports (place text, header text COLLATE "C", PRIMARY KEY (place, header));
CREATE OR REPLACE FUNCTION kvasir_import(headers text, texts bytea) RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
DECLARE
  room bigint := kvasir_lock() - kvasir_bytes();
BEGIN
  WITH batch AS (
    SELECT f[1] AS name, f[2] AS scope, f[3] AS owner, f[4] AS account, f[5] AS model,
      string_to_array(f[6], ',') AS clear_names, f[7]::bigint AS used_at,
      timestamptz 'epoch' + f[8]::bigint * interval '1 microsecond' AS stamp, f[9]::int AS bytes,
      (sum(f[9]::int) OVER (ORDER BY n) - f[9]::int)::int AS start
    FROM unnest(string_to_array(headers, E'\n')) WITH ORDINALITY AS lines(line, n), string_to_array(line, ' ') f),
  renewed AS (
    UPDATE kvasir_responses r SET used_at = b.used_at, expires_at = to_timestamp(b.used_at / 1e6) + interval '720 hours'
    FROM batch b WHERE r.name = b.name AND sealed IS NOT NULL AND r.used_at < b.used_at),
  absent AS (
    SELECT *, sum(512 + bytes) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM batch b WHERE NOT EXISTS (
      SELECT FROM kvasir_responses r WHERE r.name = ANY (b.clear_names || b.name)
        AND (r.name = b.name OR r.stamp >= b.stamp) OFFSET 0))
  INSERT INTO kvasir_responses
    SELECT name, scope, owner, account, model, used_at, substring(texts FROM start + 1 FOR bytes), stamp,
      to_timestamp(used_at / 1e6) + interval '720 hours'
    FROM absent WHERE total <= room;
END $$;
END $schema$)sql";

// Needs the privileges of an import, and changes nothing.
constexpr const char* kTryLedger =
    "INSERT INTO kvasir_imports SELECT * FROM kvasir_imports LIMIT 0";

constexpr const char* kAddToLedger = R"sql(
INSERT INTO kvasir_imports SELECT $1, unnest(string_to_array($2, ',')) ON CONFLICT DO NOTHING)sql";

constexpr const char* kRemoveImported = R"sql(
SELECT bool_and(is_done)::text
FROM unnest(string_to_array($1, E'\n')) line, string_to_array(line, ' ') f,
  kvasir_remove(f[1], f[2], f[3], f[4], f[5], f[6], least(f[7]::bigint, kvasir_now())))sql";

constexpr const char* kFindImported = R"sql(
SELECT name, scope, owner, account, kvasir_us(stamp)::text, sealed FROM kvasir_responses
WHERE name = ANY (string_to_array($1, ',')))sql";

// A request's limits would include the time in which a batch crosses a slow link. So an import's
// statement may run for as long as its rows arrive, and the reply may begin later by the time that
// the upload takes at 256 kbit/s. Only the wait for a lock keeps its usual limit.
PostgresDatabase::Limits ImportLimits(size_t sent_bytes) {
  constexpr size_t kMinBytesPerMs = 32;
  constexpr PostgresDatabase::Limits kUsual = PostgresConnection::kUsualLimits;
  return {.statement_ms = 0,
          .lock_ms = kUsual.statement_ms,
          .silence_ms = kUsual.silence_ms + static_cast<int64_t>(sent_bytes / kMinBytesPerMs)};
}

std::string NamesOfRow(const Record& record) {
  return fmt::format("{} {} {} {} {}", record.name, record.scope, record.owner, record.account,
                     record.model);
}

class PostgresTarget final : public ImportTarget {
 public:
  explicit PostgresTarget(const PostgresRecords::Options& options)
      : codec_(options.key), database_(options.url, options.address) {}

  // A role that suffices for a server may neither create the ledger nor use another role's.
  Status Prepare() {
    Status status = database_.Write(kPostgresImportSchema, {}).status();
    if (status.ok()) status = database_.Write(kTryLedger, {}).status();
    if (!absl::IsPermissionDenied(status)) return status;
    return MakeStatus(status.code(), "{}; run the import as the owner of Kvasir's tables",
                      MessageOf(status));
  }

  Status AddToLedger(const std::string& place, std::span<const std::string> headers) override {
    const std::string batch = fmt::format("{}", fmt::join(headers, ","));
    return database_.Write(kAddToLedger, {place, batch}, ImportLimits(batch.size())).status();
  }

  StatusOr<std::vector<std::string>> ReadLedger(const std::string& place) override {
    KV_ASSIGN_OR_RETURN(PostgresDatabase::Rows rows,
                        database_.Query("SELECT header FROM kvasir_imports WHERE place = $1",
                                        {place}, ImportLimits(place.size())));
    std::vector<std::string> headers;
    for (std::vector<std::string>& row : rows) headers.push_back(std::move(row[0]));
    return headers;
  }

  Status Erase(std::span<const Record> tombstones) override {
    std::vector<std::string> lines;
    for (const Record& each : tombstones)
      lines.push_back(fmt::format("{} {} {}", NamesOfRow(each), each.cleared(), each.stamp));
    const std::string batch = fmt::format("{}", fmt::join(lines, "\n"));
    for (bool is_done = false; !is_done;) {
      KV_ASSIGN_OR_RETURN(const PostgresDatabase::Rows rows,
                          database_.Write(kRemoveImported, {batch}, ImportLimits(batch.size())));
      is_done = rows[0][0] != "false";
    }
    return OkStatus();
  }

  Status Add(std::span<const Record> texts) override {
    std::vector<std::string> headers;
    std::string sealed;
    for (const Record& text : texts) {
      Record row = text;
      row.stamp = 0;  // Every text in the database is sealed with this stamp.
      codec_.Seal(codec_.Open(text).value_or(""), &row);
      headers.push_back(
          fmt::format("{} {} {} {} {}", NamesOfRow(text), fmt::join(text.ClearNames(), ","),
                      text.expires_at - kRecordLifeUs, text.stamp, row.sealed.size()));
      sealed += row.sealed;
    }
    const std::string lines = fmt::format("{}", fmt::join(headers, "\n"));
    const PostgresDatabase::Limits limits = ImportLimits(lines.size() + sealed.size());
    return database_.Write("SELECT FROM kvasir_import($1, $2)", {lines, sealed}, limits).status();
  }

  StatusOr<std::vector<Record>> Find(const RecordQuery& query) override {
    const std::string names =
        fmt::format("{},{}", fmt::join(query.texts, ","), fmt::join(query.tombstones, ","));
    KV_ASSIGN_OR_RETURN(PostgresDatabase::Rows rows,
                        database_.Query(kFindImported, {names}, ImportLimits(names.size())));
    std::vector<Record> found;
    for (std::vector<std::string>& row : rows) {
      const TimeUs stamp = row[5].empty() ? ParseRecordTime(row[4]).value_or(0) : 0;
      found.push_back({row[0], row[1], row[2], row[3], stamp, kNever, std::move(row[5])});
    }
    return found;
  }

 private:
  const RecordCodec codec_;
  PostgresDatabase database_;
};

}  // namespace

StatusOr<std::unique_ptr<ImportTarget>> OpenPostgresTarget(
    const PostgresRecords::Options& options) {
  KV_RETURN_IF_ERROR(PostgresRecords(options).CheckAccess());  // It also sets the quota.
  auto target = std::make_unique<PostgresTarget>(options);
  KV_RETURN_IF_ERROR(WithPrefix(target->Prepare(), "cannot use the table kvasir_imports"));
  return target;
}

}  // namespace kvasir
