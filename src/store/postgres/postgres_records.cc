#include "store/postgres/postgres_records.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstdlib>
#include <map>

#include "base/byte_size.h"

namespace kvasir {
namespace {

// A text under a clear that is still being swept reads like a tombstone.
constexpr const char* kSelectResponses = R"sql(
SELECT name, owner, model, kvasir_us(stamp)::text, CASE WHEN NOT EXISTS (
    SELECT FROM kvasir_responses clear
    WHERE clears IN (r.scope, r.owner) AND model IN ('', r.model) AND stamp >= r.stamp) THEN sealed END
FROM kvasir_responses r
WHERE (SELECT kvasir_now()) > 0 AND name = ANY (string_to_array($1, ',')) AND expires_at > now())sql";

constexpr const char* kTendResponses = R"sql(
SELECT expired::text, dropped_tombstones::text, has_more::text, kvasir_bytes()::text, max_bytes::text,
  next_max_bytes::text, ceil(extract(epoch FROM next_at - now()) / 60)::text
FROM kvasir_tend(), kvasir_store)sql";

std::string SqlList(const std::vector<std::string>& names) {
  return fmt::format("{}", fmt::join(names, ","));
}

uint64_t SqlNumber(const std::string& digits) { return std::strtoull(digits.c_str(), nullptr, 10); }

}  // namespace

Status PostgresRecords::CheckAccess() {
  // They are not adopted, because a clear must never reach another database.
  if (waiting_.HasOtherOutboxes()) {
    options_.log(
        fmt::format("warning: erasures in {} wait for another database address or --store-key; if "
                    "they are meant for {}, repeat them",
                    options_.outboxes.front().folder.path, options_.address));
  }
  KV_RETURN_IF_ERROR(database_.CheckAccess());
  if (database_.is_new()) options_.log(NewDatabaseLine(options_.address));
  if (!database_.problem().empty()) return OkStatus();
  const Status status = SetQuota();
  return absl::IsPermissionDenied(status) ? status : OkStatus();
}

void PostgresRecords::SetTime(TimeUs now) { steady_minus_unix_ = SteadyClock().Now() - now; }

RecordResult PostgresRecords::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  SetTime(now);
  const RecordCodec& codec = request.is_for_unencrypted ? unencrypted_codec_ : codec_;
  Record record = codec.ClientOf(request);
  const std::vector<std::string> names = codec.TextNames(record, request.ids);
  const TimeUs used_at = request.used_at != 0 ? request.used_at : now;

  RecordResult result;
  Status status;
  if (request.kind == kGet) {
    status = Get(codec, record, request.ids, &result);
  } else if (request.kind == kPut) {
    record.name = names.front();
    status = Put(std::move(record), request.text, used_at, &result);
    if (!status.ok() && !absl::IsResourceExhausted(status)) database_.NoteNotStored(status);
  } else if (request.kind == kRenew) {
    status = database_
                 .Write("SELECT FROM kvasir_renew(string_to_array($1, ','), $2)",
                        {SqlList(names), used_at})
                 .status();
  } else {
    record.stamp = std::min(now, request.clears_up_to);
    record.expires_at = now + kTombstoneLifeUs;
    std::vector<Erasure> erasures;
    for (const Record& tombstone : codec.TombstonesOf(request, record))
      erasures.push_back({tombstone});
    return Erase(std::move(erasures), now);
  }
  if (!status.ok()) result.failures = {{options_.address, std::string(MessageOf(status)), false}};
  return result;
}

Status PostgresRecords::Get(const RecordCodec& codec, const Record& client,
                            const std::vector<std::string>& ids, RecordResult* result) {
  std::vector<std::string> names = client.ClearNames();
  for (const std::string& name : names) {
    KV_ASSIGN_OR_RETURN(const TimeUs stamp, WaitingStamp(name));
    result->cleared_at = std::max(result->cleared_at, stamp);
  }
  std::map<std::string, std::string> id_of;
  for (const std::string& id : ids)
    id_of[names.emplace_back(codec.Name("text", client.scope + id))] = id;
  KV_ASSIGN_OR_RETURN(Rows rows, database_.Query(kSelectResponses, {SqlList(names)}));
  Status status;
  for (std::vector<std::string>& row : rows) {
    const Record found = {row[0], client.scope,      row[1], client.account, 0,
                          0,      std::move(row[4]), row[2]};
    const TimeUs stamp = ParseRecordTime(row[3]).value_or(0);
    if (!id_of.contains(found.name)) {
      result->cleared_at = std::max(result->cleared_at, stamp);
      continue;
    }
    bool is_erased = found.is_tombstone() || waiting_.Find(found.name) != nullptr;
    for (const std::string& name : found.ClearNames()) {
      KV_ASSIGN_OR_RETURN(const TimeUs cleared_at, WaitingStamp(name));
      is_erased |= cleared_at > 0 && stamp <= cleared_at;
    }
    if (std::optional<std::string> text = is_erased ? "" : codec.Open(found)) {
      result->texts[id_of[found.name]] = *std::move(text);
    } else {
      ++numbers_.corrupt_count;
      status = Internal("{}: the row {} of kvasir_responses is corrupt", options_.address, row[0]);
      options_.log(fmt::format("warning: {}; restore it from a backup", MessageOf(status)));
    }
  }
  return status;
}

// The stamp of the waiting clear with this name; 0 if there is none.
StatusOr<TimeUs> PostgresRecords::WaitingStamp(const std::string& name) {
  Erasure* const erasure = waiting_.Find(name);
  return erasure == nullptr ? 0 : DatabaseStamp(erasure);
}

// Every text in the database is sealed with the stamp 0.
Status PostgresRecords::Put(Record record, const std::string& text, TimeUs used_at,
                            RecordResult* result) {
  if (text.size() + RecordTable::kRowBytes > kMaxRecordBytes)
    return ResourceExhausted("it is larger than {}", ShownBytes(kMaxRecordBytes));
  probe_ = record;
  codec_.Seal(text, &record);
  probe_bytes_ = std::min<int64_t>(std::ssize(record.sealed), 256 << 10);
  KV_RETURN_IF_ERROR(SetQuota());
  KV_ASSIGN_OR_RETURN(const TimeUs stamp,
                      database_.DatabaseTimeAt(SteadyClock().Now(), /*tries=*/1));
  const StatusOr<Rows> rows = database_.Write(
      "SELECT kvasir_add($1, $2, $3, $4, $5, $6, $7, $8, string_to_array($9, ','))::text",
      {record.name, record.scope, record.owner, record.account, record.model, used_at,
       record.sealed, stamp, SqlList(record.ClearNames())});
  result->may_be_stored =
      absl::IsUnavailable(rows.status()) || absl::IsDeadlineExceeded(rows.status());
  KV_RETURN_IF_ERROR(rows.status());
  numbers_.displaced_count += SqlNumber(rows->front().front());
  database_.NoteStored();
  return OkStatus();
}

// What this step leaves is saved at once, because the caller may stop waiting before the next one.
RecordResult PostgresRecords::Erase(std::vector<Erasure> erasures, TimeUs now) {
  SetTime(now);
  StatusOr<bool> done = EraseSome(&erasures.back());
  while (done.value_or(false)) {
    waiting_.Remove(erasures.back().tombstone);
    erasures.pop_back();
    if (erasures.empty()) return {};
    done = EraseSome(&erasures.back());
  }
  bool is_saved = true;
  for (const Erasure& erasure : erasures) is_saved &= waiting_.Add(erasure);
  RecordResult result;
  if (!done.ok()) {
    result.failures = {{options_.address, std::string(MessageOf(done.status())), is_saved}};
  } else if (!is_saved) {
    result.failures = {{options_.address, "the rest of the erasure could not be saved", false}};
  }
  if (done.ok())
    result.next_step = std::bind_front(&PostgresRecords::Erase, this, std::move(erasures));
  return result;
}

// A clear's stamp decides which texts stay, so one slow round trip must not shift it.
StatusOr<TimeUs> PostgresRecords::DatabaseStamp(Erasure* erasure) {
  const Record& tombstone = erasure->tombstone;
  if (!erasure->database_stamp.has_value()) {
    const TimeUs moment = std::min(tombstone.stamp + steady_minus_unix_, SteadyClock().Now());
    KV_ASSIGN_OR_RETURN(erasure->database_stamp,
                        database_.DatabaseTimeAt(moment, tombstone.cleared().empty() ? 1 : 4));
  }
  return *erasure->database_stamp;
}

// True once no text is left.
StatusOr<bool> PostgresRecords::EraseSome(Erasure* erasure) {
  const Record& tombstone = erasure->tombstone;
  KV_ASSIGN_OR_RETURN(const TimeUs stamp, DatabaseStamp(erasure));
  KV_ASSIGN_OR_RETURN(
      const Rows rows,
      database_.Write("SELECT is_done::text, has_tombstone::text "
                      "FROM kvasir_remove($1, $2, $3, $4, $5, $6, $7)",
                      {tombstone.name, tombstone.scope, tombstone.owner, tombstone.account,
                       tombstone.model, tombstone.cleared(), stamp}));
  const bool is_done = rows[0][0] == "true";
  if (is_done && rows[0][1] != "true") ++numbers_.dropped_tombstone_count;
  return is_done;
}

// True if it made progress.
bool PostgresRecords::RepeatErasure() {
  Erasure* const erasure = waiting_.First();
  if (erasure == nullptr) return false;
  const StatusOr<bool> done = EraseSome(erasure);
  return done.ok() && (!*done || waiting_.Remove(Record(erasure->tombstone)));
}

// A client cannot see the database's free space. So without a size, the 1 GiB with which the tables
// are created give way to a quota that no disk reaches.
Status PostgresRecords::SetQuota() {
  if (!must_set_quota_) return OkStatus();
  constexpr int64_t kNoQuotaBytes = int64_t{1} << 50;
  const StatusOr<Rows> rows = options_.max_bytes == 0
                                  ? database_.Write(
                                        "UPDATE kvasir_store SET max_bytes = $1 WHERE max_bytes = "
                                        "1 << 30 AND next_at IS NULL",
                                        {kNoQuotaBytes})
                                  : database_.Write(
                                        "UPDATE kvasir_store SET max_bytes = $1 WHERE max_bytes <> "
                                        "$1 OR next_at IS NOT NULL",
                                        {static_cast<int64_t>(options_.max_bytes)});
  must_set_quota_ = !rows.ok();
  return rows.status();
}

bool PostgresRecords::TendDatabase() {
  if (!database_.Query("SELECT FROM kvasir_now()").ok()) return false;
  const StatusOr<Rows> rows = database_.Write(kTendResponses, {});
  if (!rows.ok() || rows->empty()) return false;
  const std::vector<std::string>& row = rows->front();
  numbers_.expired_count += SqlNumber(row[0]);
  numbers_.dropped_tombstone_count += SqlNumber(row[1]);
  numbers_.bytes = SqlNumber(row[3]);
  numbers_.limit_bytes = SqlNumber(row[4]);
  const uint64_t next_quota = SqlNumber(row[5]);
  if (next_quota != 0 && next_quota != warned_quota_) {
    options_.log(fmt::format(
        "warning: stored responses use {}, and their quota will fall from {} to {} in {} min, "
        "which "
        "erases conversations; to cancel that, start a server with a larger size in --responses",
        ShownBytes(numbers_.bytes), ShownBytes(numbers_.limit_bytes), ShownBytes(next_quota),
        row[6]));
  }
  warned_quota_ = next_quota;
  if (SetQuota().ok() && database_.refuses_writes() && waiting_.First() == nullptr) ProbeWrites();
  return row[2] == "true";
}

// Without this, a server that gets no further response would report a failure for ever.
void PostgresRecords::ProbeWrites() {
  const StatusOr<Rows> rows =
      database_.Write("SELECT FROM kvasir_probe($1, $2, $3, $4, $5)",
                      {probe_.name, probe_.scope, probe_.owner, probe_.account, probe_bytes_});
  if (rows.ok()) database_.NoteStored();
}

bool PostgresRecords::Tend(TimeUs now) {
  SetTime(now);
  const bool has_more = RepeatErasure() || TendDatabase();
  log_.Note(numbers(), now);
  return waiting_.Tend(now) || has_more;
}

void PostgresRecords::Flush(TimeUs now) {
  SetTime(now);
  database_.EndPause();
  for (bool more = true; more;) more = RepeatErasure();
  if (options_.outboxes.empty() && waiting_.First() != nullptr) {
    options_.log(fmt::format(
        "some deletions have not reached {}, and are lost without a writable state folder; "
        "repeat them after the next start",
        options_.address));
  }
}

RecordNumbers PostgresRecords::numbers() const {
  RecordNumbers numbers = numbers_;
  numbers.problem = database_.problem();
  return numbers;
}

}  // namespace kvasir
