#include "store/postgres/postgres_database.h"

#include <fmt/core.h>

#include <algorithm>
#include <cstdlib>

#include "store/postgres/postgres_functions.h"
#include "store/postgres/postgres_schema.h"

namespace kvasir {

namespace {

Status CheckPrivileges(PostgresConnection& connection) {
  KV_ASSIGN_OR_RETURN(const PostgresConnection::Rows missing, connection.Run(R"sql(
SELECT privilege, name FROM unnest('{kvasir_responses,kvasir_shares,kvasir_store}'::text[]) name,
  unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege
WHERE NOT has_table_privilege(name, privilege)
  AND NOT (name = 'kvasir_store' AND privilege IN ('INSERT', 'DELETE')))sql"));
  if (missing.empty()) return OkStatus();
  return MakeStatus(StatusCode::kPermissionDenied,
                    "the role lacks the privilege {} on {}; grant it", missing[0][0],
                    missing[0][1]);
}

}  // namespace

Status PostgresDatabase::CheckAccess() {
  Status status = connection_.Open();
  bool is_mistake = !status.ok() && connection_.IsMisconfigured();
  if (status.ok()) {
    status = PrepareTables();
    if (status.ok()) status = CheckPrivileges(connection_);
    is_mistake = absl::IsPermissionDenied(status) || absl::IsUnimplemented(status);
  }
  if (status.ok()) return status;
  connection_.Close();
  status = Fail(status, &problem_);
  return is_mistake ? status : OkStatus();
}

Status PostgresDatabase::PrepareTables() {
  KV_ASSIGN_OR_RETURN(const Rows state, connection_.Run(kPostgresState));
  if (state[0][0] != "true") {
    if (may_create_) return InstallSchema();
    return Internal("Kvasir's tables are gone; restore them, or restart a server to begin anew");
  }
  may_create_ = false;
  KV_ASSIGN_OR_RETURN(const Rows version,
                      connection_.Run("SELECT version::text FROM kvasir_store"));
  if (!version.empty() && version != Rows{{"1"}}) {
    return Unimplemented(
        "kvasir_store does not have schema version 1; upgrade Kvasir, or use another database");
  }
  // Empty tables are migrated too, because the triggers of 0.5.0 refuse a dump's rows.
  if (state[0][1] != "true") KV_RETURN_IF_ERROR(InstallSchema());
  return version.empty() ? Internal("kvasir_store is empty; finish its restore") : OkStatus();
}

Status PostgresDatabase::InstallSchema() {
  const std::string block =
      fmt::format("DO $schema$ DECLARE may_create boolean := {}; BEGIN {}{} END $schema$",
                  may_create_, kPostgresTables, kPostgresFunctions);
  // The migration of a large table goes on after this side has stopped waiting.
  const Status status =
      connection_.Run(block.c_str(), {}, {.statement_ms = 0, .lock_ms = 4'000, .silence_ms = 5'000})
          .status();
  if (status.ok()) is_new_ = std::exchange(may_create_, false);
  if (may_create_) return WithPrefix(status, "cannot create Kvasir's tables");
  if (absl::IsPermissionDenied(status))
    return WithPrefix(status, "start one server as the owner of Kvasir's tables, to migrate them");
  return WithPrefix(status, "cannot migrate Kvasir's tables");
}

StatusOr<PostgresDatabase::Rows> PostgresDatabase::Query(const char* sql, Values values,
                                                         Limits limits) {
  if (pause_.Lasts(SteadyClock().Now())) return MakeStatus(StatusCode::kUnavailable, problem());
  StatusOr<Rows> rows = MakeStatus(StatusCode::kUnavailable, "");
  if (connection_.is_open()) rows = connection_.Run(sql, values, limits);
  // The connection may have broken long ago, or a restore may have brought the tables of 0.5.0.
  if (absl::IsUnavailable(rows.status()) || absl::IsInternal(rows.status())) {
    Status status = connection_.Open();
    if (status.ok()) status = PrepareTables();
    rows = status.ok() ? connection_.Run(sql, values, limits) : status;
  }
  if (!rows.ok()) {
    connection_.Close();
    pause_.Begin(SteadyClock().Now());
    return Fail(rows.status(), &problem_);
  }
  pause_.Reset();
  problem_.clear();
  return rows;
}

StatusOr<PostgresDatabase::Rows> PostgresDatabase::Write(const char* sql, Values values,
                                                         Limits limits) {
  if (!connection_.is_open()) KV_RETURN_IF_ERROR(Query("SELECT").status());
  // Reads share the connection, and must not wait behind one blocked write after another.
  if (refuses_writes()) limits.lock_ms = 200;
  StatusOr<Rows> rows = connection_.Run(sql, values, limits);
  if (rows.ok() || absl::IsResourceExhausted(rows.status())) return rows;
  if (!absl::IsAborted(rows.status())) connection_.Close();  // The primary may have changed.
  return Fail(rows.status(), &write_problem_);
}

StatusOr<TimeUs> PostgresDatabase::DatabaseTimeAt(TimeUs moment, int tries) {
  const SteadyClock clock;
  TimeUs earliest = kNever;
  for (int i = 0; i < tries; ++i) {
    const TimeUs sent_at = clock.Now();
    KV_ASSIGN_OR_RETURN(const Rows rows, Query("SELECT kvasir_now()::text"));
    const TimeUs time = std::strtoll(rows[0][0].c_str(), nullptr, 10);
    earliest = std::min(earliest, time - (sent_at - moment));
  }
  return earliest;
}

Status PostgresDatabase::Fail(const Status& status, std::string* problem) {
  Status prefixed = WithPrefix(status, address_);
  *problem = MessageOf(prefixed);
  return prefixed;
}

}  // namespace kvasir
