#include "store/postgres/postgres_records.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdlib>
#include <map>

#include "base/byte_size.h"
#include "store/postgres/postgres_schema.h"

namespace kvasir {
namespace {

constexpr TimeUs kRefusalLastsUs = 300'000'000;

std::string SqlList(const std::vector<std::string>& names) {
  return fmt::format("{}", fmt::join(names, ","));
}

uint64_t SqlNumber(const std::string& digits) { return std::strtoull(digits.c_str(), nullptr, 10); }

}  // namespace

Status PostgresRecords::CheckAccess() {
  // They are not adopted, because a clear must never reach another database.
  if (std::ranges::any_of(outbox_.Outboxes(),
                          [&](const auto& name) { return name != outbox_name_; })) {
    options_.log(
        fmt::format("warning: erasures in {} wait for another database address or --store-key; if "
                    "they are meant for {}, repeat them",
                    options_.outbox.directory, options_.address));
  }
  if (!connection_.IsServerUp()) return OkStatus();
  const Status status = Connect();
  if (status.ok()) return status;
  connection_.Close();
  if (status.code() == StatusCode::kDeadlineExceeded || !connection_.IsServerUp())
    return OkStatus();
  return WithPrefix(status, options_.address);
}

RecordResult PostgresRecords::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  Record record = {"", codec_.Name("scope", request.scope), codec_.Name("owner", request.owner),
                   codec_.Name("account", request.account)};
  if (!request.model.empty()) record.model = codec_.Name("model", request.model);
  std::vector<std::string> names;
  for (const std::string& id : request.ids) names.push_back(codec_.Name("text", record.scope + id));
  const TimeUs used_at = request.used_at != 0 ? request.used_at : now;

  RecordResult result;
  Status status;
  if (request.kind == kGet) {
    status = Get(record, request.ids, &result);
  } else if (request.kind == kPut) {
    record.name = names.front();
    status = Put(std::move(record), request.text, used_at);
  } else if (request.kind == kRenew) {
    status =
        Query("SELECT FROM kvasir_renew(string_to_array($1, ','), $2)", {SqlList(names), used_at})
            .status();
  } else {
    const std::vector<std::string> clears = record.ClearNames();
    if (request.kind != kDelete) names = {clears[clears.size() - 2]};
    if (request.kind == kClearOwner) names.push_back(clears.back());
    record.stamp = std::min(now, request.ordered_at);
    record.expires_at = now + kTombstoneLifeUs;
    std::vector<Record> tombstones;
    for (const std::string& name : names) tombstones.emplace_back(record).name = name;
    return Erase(std::move(tombstones), now);
  }
  if (!status.ok()) result.failures = {{options_.address, std::string(MessageOf(status)), false}};
  return result;
}

Status PostgresRecords::Get(const Record& client, const std::vector<std::string>& ids,
                            RecordResult* result) {
  std::vector<std::string> names = client.ClearNames();
  std::map<std::string, std::string> id_of;
  for (const std::string& id : ids)
    id_of[names.emplace_back(codec_.Name("text", client.scope + id))] = id;
  KV_ASSIGN_OR_RETURN(
      Rows rows,
      Query("SELECT name, owner, sealed, (extract(epoch FROM stamp) * 1e6)::bigint::text "
            "FROM kvasir_responses WHERE name = ANY (string_to_array($1, ',')) AND expires_at > "
            "now()",
            {SqlList(names)}));
  Status status;
  for (std::vector<std::string>& row : rows) {
    const Record found = {row[0], client.scope, row[1], client.account, 0, 0, std::move(row[2])};
    if (!id_of.contains(found.name)) {
      result->cleared_at = std::max(result->cleared_at, ParseRecordTime(row[3]).value_or(0));
    } else if (std::optional<std::string> text = found.is_tombstone() ? "" : codec_.Open(found)) {
      result->texts[id_of[found.name]] = *std::move(text);
    } else {
      ++numbers_.corrupt_count;
      status = Internal("{}: the row {} of kvasir_responses is corrupt", options_.address, row[0]);
      options_.log(fmt::format("warning: {}; restore it from a backup", MessageOf(status)));
    }
  }
  return status;
}

// The text is sealed with the stamp 0, because the database assigns the real one.
Status PostgresRecords::Put(Record record, const std::string& text, TimeUs used_at) {
  if (text.size() + RecordTable::kRowBytes > kMaxRecordBytes)
    return ResourceExhausted("it is larger than {}", ShownBytes(kMaxRecordBytes));
  codec_.Seal(text, &record);
  KV_ASSIGN_OR_RETURN(const Rows rows,
                      Query("SELECT kvasir_put($1, $2, $3, $4, $5, $6, $7)::text",
                            {record.name, record.scope, record.owner, record.account, record.model,
                             used_at, record.sealed}));
  for (const auto& row : rows) numbers_.displaced_count += SqlNumber(row[0]);
  refused_until_ = 0;
  return OkStatus();
}

RecordResult PostgresRecords::Erase(std::vector<Record> tombstones, TimeUs now) {
  const StatusOr<bool> done = EraseSome(tombstones.back(), now);
  if (!done.ok()) {
    bool will_retry = true;
    for (const Record& each : tombstones) will_retry &= outbox_.Merge(each, outbox_name_).ok();
    return {.failures = {{options_.address, std::string(MessageOf(done.status())), will_retry}}};
  }
  if (*done) tombstones.pop_back();
  if (tombstones.empty()) return {};
  return {.resume = std::bind_front(&PostgresRecords::Erase, this, std::move(tombstones))};
}

// True once no text is left. The database gets the clear's age, so the two clocks need not agree.
StatusOr<bool> PostgresRecords::EraseSome(const Record& tombstone, TimeUs now) {
  KV_ASSIGN_OR_RETURN(
      const Rows rows,
      Query(
          "SELECT n::text FROM kvasir_erase($1, $2, $3, $4, $5, $6, $7, $8) n WHERE n IS NOT NULL",
          {tombstone.name, tombstone.scope, tombstone.owner, tombstone.account, tombstone.model,
           now, tombstone.cleared(), std::max<TimeUs>(now - tombstone.stamp, 0)}));
  for (const auto& row : rows) numbers_.displaced_count += SqlNumber(row[0]);
  return !rows.empty();
}

std::optional<Record> PostgresRecords::WaitingErasure() {
  int64_t cursor = 0;
  const StatusOr<std::vector<Record>> waiting = outbox_.List(outbox_name_, 1, &cursor);
  if (!waiting.ok() || waiting->empty()) return std::nullopt;
  return waiting->front();
}

// True if it made progress.
bool PostgresRecords::RepeatErasure(TimeUs now) {
  const std::optional<Record> tombstone = WaitingErasure();
  if (!tombstone.has_value()) return false;
  const StatusOr<bool> done = EraseSome(*tombstone, now);
  return done.ok() && (!*done || outbox_.MarkSent({*tombstone}).ok());
}

bool PostgresRecords::Tend(TimeUs now) {
  // Connecting takes time, which would make a waiting clear seem younger than it is.
  const bool was_open = connection_.is_open();
  if (was_open && RepeatErasure(now)) return true;
  const uint64_t expired_before = numbers_.expired_count;
  for (const auto& row : Query("SELECT kvasir_expire()::text, bytes::text, max_bytes::text "
                               "FROM kvasir_store")
                             .value_or(Rows())) {
    numbers_.expired_count += SqlNumber(row[0]);
    numbers_.bytes = SqlNumber(row[1]);
    numbers_.limit_bytes = SqlNumber(row[2]);
  }
  log_.Note(numbers_, now);
  return outbox_.Tend(now) || numbers_.expired_count > expired_before ||
         (!was_open && connection_.is_open());
}

void PostgresRecords::Flush(TimeUs /*now*/) {
  pause_.Reset();
  for (bool more = true; more;) more = RepeatErasure(UnixTimeUs());
  if (options_.outbox.directory.empty() && WaitingErasure().has_value()) {
    options_.log(
        fmt::format("some deletions have not reached {}, and are lost without --kv-disk; "
                    "repeat them after the next start",
                    options_.address));
  }
}

StatusOr<PostgresRecords::Rows> PostgresRecords::Query(const char* sql,
                                                       PostgresConnection::Values values) {
  const SteadyClock clock;
  StatusOr<Rows> rows = MakeStatus(StatusCode::kUnavailable, numbers_.problem);
  if (pause_.Lasts(clock.Now())) return rows;
  if (connection_.is_open()) rows = connection_.Run(sql, values);
  // The connection may have broken long ago. All statements can be repeated.
  Status connected;
  if (rows.status().code() == StatusCode::kUnavailable) {
    connected = Connect();
    rows = connected.ok() ? connection_.Run(sql, values) : connected;
  }
  if (rows.ok() || rows.status().code() == StatusCode::kResourceExhausted) {
    pause_.Reset();
    if (clock.Now() >= refused_until_) numbers_.problem.clear();
    return rows;
  }
  connection_.Close();  // The next one may reach a new primary, or create dropped tables again.
  if (connected.ok() && rows.status().code() == StatusCode::kInternal) {
    // Reads may still work, as on a full disk, and must not hide that writes fail.
    refused_until_ = clock.Now() + kRefusalLastsUs;
  } else {
    pause_.Begin(clock.Now());
  }
  const Status status = WithPrefix(rows.status(), options_.address);
  numbers_.problem = MessageOf(status);
  return status;
}

Status PostgresRecords::Connect() {
  KV_RETURN_IF_ERROR(connection_.Open());
  KV_RETURN_IF_ERROR(
      WithPrefix(connection_.Run(kPostgresSchema).status(), "cannot create Kvasir's tables"));
  KV_ASSIGN_OR_RETURN(const Rows version,
                      connection_.Run("SELECT version::text FROM kvasir_store"));
  if (version != Rows{{"1"}}) {
    return Unimplemented(
        "kvasir_store does not have schema version 1; upgrade Kvasir, or use another database");
  }
  if (!must_set_quota_) return OkStatus();
  KV_RETURN_IF_ERROR(
      connection_
          .Run("UPDATE kvasir_store SET max_bytes = $1", {static_cast<int64_t>(options_.max_bytes)})
          .status());
  must_set_quota_ = false;
  return OkStatus();
}

}  // namespace kvasir
