#include "store/records/record_table.h"

#include <sys/statvfs.h>

#include <algorithm>

#include "base/byte_size.h"
#include "store/records/record_renewal.h"

namespace kvasir {
namespace {

using RecordRow = RecordDatabase::Row;

constexpr TimeUs kTidyUs = 60'000'000;
// A record that should have gone a week ago suggests a wrong clock, so it stays for another hour.
constexpr TimeUs kOverdueUs = TimeUs{7} * 86'400'000'000, kDistrustClockUs = 3'600'000'000;
constexpr int64_t kDeletedBytesAtOnce = 512 << 10;

// The texts under a tombstone with this name, cleared name, model and stamp.
constexpr std::string_view kCoveredTexts = R"(
SELECT id, bytes, name, 0 FROM records WHERE name = ?1 AND is_tombstone = 0 AND id NOT IN unfinished
UNION ALL SELECT id, bytes, name, 0 FROM records WHERE (scope = ?2 OR owner = ?2) AND is_tombstone = 0
  AND ?3 IN (x'', model) AND stamp <= ?4 AND id NOT IN unfinished LIMIT 128)";

// Only the latest texts are looked at, so that a large clear begins at once.
constexpr std::string_view kLatestSurvivor = R"(
SELECT max(stamp) FROM records WHERE ?2 IN (x'', model) AND stamp > ?3 AND id IN (
  SELECT * FROM (SELECT id FROM records WHERE scope = ?1 AND is_tombstone = 0 ORDER BY id DESC LIMIT 1024) UNION ALL
  SELECT * FROM (SELECT id FROM records WHERE owner = ?1 AND is_tombstone = 0 ORDER BY expires_at DESC LIMIT 1024)))";

constexpr std::string_view kLargestOwner = R"(
SELECT name FROM shares WHERE parent =
  (SELECT name FROM shares WHERE parent = 'all' ORDER BY bytes DESC LIMIT 1)
ORDER BY bytes DESC LIMIT 1)";

// The oldest tombstones of the largest owner within the largest account.
constexpr std::string_view kDropTombstones = R"(
DELETE FROM records WHERE id IN (SELECT id FROM records WHERE is_tombstone = 1 AND id NOT IN unfinished AND owner =
  (SELECT owner FROM records WHERE is_tombstone = 1 AND account =
    (SELECT account FROM records WHERE is_tombstone = 1 GROUP BY account ORDER BY count(*) DESC LIMIT 1)
  GROUP BY owner ORDER BY count(*) DESC LIMIT 1)
ORDER BY expires_at LIMIT min(?, 4096)) RETURNING id)";

constexpr std::string_view kUsedBytes = "SELECT bytes FROM shares WHERE parent = ''";
constexpr std::string_view kDeleteRecord =
    "DELETE FROM records WHERE name = ? AND is_tombstone = ?";
constexpr std::string_view kRenewText =
    "UPDATE records SET expires_at = ?2 WHERE name = ?1 AND is_tombstone = 0 AND expires_at < ?2 "
    "AND expires_at > ?3";

// These two copy the expiry of their conversations into the texts that are next to be displaced, or to expire.
constexpr std::string_view kCatchUpOwner = R"(
UPDATE records SET expires_at = (SELECT renewed_until FROM renewed WHERE id = records.id)
WHERE owner = ? AND is_tombstone = 0 AND expires_at = ?
  AND expires_at < (SELECT renewed_until FROM renewed WHERE id = records.id) RETURNING 1)";
constexpr std::string_view kCatchUpDue = R"(
UPDATE records SET expires_at = (SELECT renewed_until FROM renewed WHERE id = records.id)
WHERE id IN (SELECT id FROM records WHERE expires_at BETWEEN ? AND ? AND id NOT IN unfinished LIMIT 128)
  AND expires_at < (SELECT renewed_until FROM renewed WHERE id = records.id) RETURNING 1)";

Record RecordOfRow(const RecordRow& row) {
  return {row.Bytes(1),  row.Bytes(2),  row.Bytes(3), row.Bytes(4),
          row.Number(5), row.Number(6), row.Bytes(8), row.Bytes(7)};
}

}  // namespace

// Without a quota, responses leave the last twentieth of their disk free, or its last GiB. A few always
// have room, so that a disk that other files have filled can still use the reserve.
uint64_t RecordTable::MeasureLimit(int64_t used_bytes) {
  struct statvfs disk = {};
  if (options_.max_bytes != 0) return options_.max_bytes;
  if (::statvfs(options_.folder.path.c_str(), &disk) != 0) return UINT64_MAX;
  const uint64_t margin = std::min<uint64_t>(disk.f_blocks * disk.f_frsize / 20, 1 << 30);
  const uint64_t usable = disk.f_bavail * disk.f_frsize + static_cast<uint64_t>(used_bytes);
  numbers_.limit_bytes = std::max(usable, margin + kMemoryRecordsBytes) - margin;
  return numbers_.limit_bytes;
}

StatusOr<bool> RecordTable::HasRoomFor(const Record& text) {
  KV_ASSIGN_OR_RETURN(const int64_t used, database_.Run(kUsedBytes));
  return std::cmp_less_equal(used + kRowBytes + std::ssize(text.sealed), MeasureLimit(used));
}

Status RecordTable::Create() {
  return database_.Transact(kStore, [] { return OkStatus(); });
}

StatusOr<TimeUs> RecordTable::Merge(const Record& record, std::string_view outbox) {
  if (!record.is_tombstone()) {
    uint64_t displaced_count = 0;
    bool is_added = false;
    const Status status = database_.Transact(kStore, [&] {
      KV_ASSIGN_OR_RETURN(const bool has_room, options_.max_bytes != 0 ? true : HasRoomFor(record));
      if (!has_room)
        return Internal("{}: its disk is nearly full; make room", options_.folder.path);
      KV_ASSIGN_OR_RETURN(is_added, MergeText(record));
      return Displace(record, &displaced_count);
    });
    const bool shows_health = status.ok() ? is_added : !absl::IsResourceExhausted(status);
    if (shows_health) store_problem_ = MessageOf(status);
    KV_RETURN_IF_ERROR(status);
    numbers_.displaced_count += displaced_count;
    return 0;
  }
  // The tombstone has a small transaction of its own, so that the erasure holds even on a full disk.
  KV_RETURN_IF_ERROR(database_.Transact(kErase, [&] { return MergeTombstone(record, outbox); }));
  KV_RETURN_IF_ERROR(Sweep(record.name).status());
  if (record.cleared().empty()) return 0;
  return database_.Read(kLatestSurvivor, {record.cleared(), record.model, record.stamp});
}

Status RecordTable::MergeWithoutDisplacing(std::span<const Record> records) {
  return database_.Transact(kStore, [&] {
    for (const Record& record : records) {
      if (record.is_tombstone()) {
        KV_RETURN_IF_ERROR(MergeTombstone(record, ""));
        continue;
      }
      KV_ASSIGN_OR_RETURN(const bool has_room, HasRoomFor(record));
      if (has_room) KV_RETURN_IF_ERROR(MergeText(record).status());
    }
    return OkStatus();
  });
}

Status RecordTable::Remove(std::span<const Record> texts) {
  return database_.Transact(kErase, [&] {
    for (const Record& text : texts)
      KV_RETURN_IF_ERROR(database_.Do(kDeleteRecord, {text.name, 0}));
    return OkStatus();
  });
}

// A name keeps its first text, and takes the later expiry.
StatusOr<bool> RecordTable::MergeText(const Record& text) {
  KV_ASSIGN_OR_RETURN(const bool is_covered, IsCovered(text));
  if (is_covered) return false;
  KV_ASSIGN_OR_RETURN(const std::optional<Record> held, Held(text.name, /*is_tombstone=*/false));
  KV_RETURN_IF_ERROR(held.has_value() ? database_.Do(kRenewText, {text.name, text.expires_at, 0})
                                      : Insert(text, text.expires_at, "").status());
  return !held.has_value();
}

Status RecordTable::MergeTombstone(const Record& tombstone, std::string_view outbox) {
  KV_ASSIGN_OR_RETURN(const std::optional<Record> held,
                      Held(tombstone.name, /*is_tombstone=*/true));
  if (held.has_value()) {
    if (std::tie(held->stamp, held->expires_at) >=
        std::tie(tombstone.stamp, tombstone.expires_at)) {
      if (outbox.empty()) return OkStatus();
      return database_.Do(
          "UPDATE records SET outbox = ?2 WHERE name = ?1 AND is_tombstone = 1 AND outbox != ?2",
          {tombstone.name, outbox});
    }
    KV_RETURN_IF_ERROR(database_.Do(kDeleteRecord, {tombstone.name, 1}));
  }
  const TimeUs expires_at = std::max(tombstone.expires_at, held.has_value() ? held->expires_at : 0);
  KV_ASSIGN_OR_RETURN(const int64_t id, Insert(tombstone, expires_at, outbox));
  KV_ASSIGN_OR_RETURN(const int64_t covered,
                      database_.Run(kCoveredTexts, {tombstone.name, tombstone.cleared(),
                                                    tombstone.model, tombstone.stamp}));
  return covered == 0 ? OkStatus() : database_.Do("REPLACE INTO unfinished VALUES (?)", {id});
}

StatusOr<int64_t> RecordTable::Insert(const Record& record, TimeUs expires_at,
                                      std::string_view outbox) {
  return database_.Run(
      "INSERT INTO records VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) RETURNING id",
      {record.name, record.scope, record.owner, record.account, record.stamp, expires_at,
       record.is_tombstone() ? 1 : 0,
       record.is_tombstone() ? 0 : kRowBytes + std::ssize(record.sealed), outbox, record.model,
       record.sealed});
}

// If the new text's own conversation is next, the transaction fails, which brings the others back.
Status RecordTable::Displace(const Record& added, uint64_t* count) {
  const uint64_t max_bytes = options_.max_bytes;
  for (*count = 0;;) {
    KV_ASSIGN_OR_RETURN(const int64_t bytes, database_.Run(kUsedBytes));
    if (max_bytes == 0 || std::cmp_less_equal(bytes, max_bytes)) {
      numbers_.bytes = static_cast<uint64_t>(bytes);
      return OkStatus();
    }
    std::string owner;
    KV_RETURN_IF_ERROR(
        database_.Do(kLargestOwner, {}, [&](const RecordRow& row) { owner = row.Bytes(0); }));
    KV_ASSIGN_OR_RETURN(
        const TimeUs earliest,
        database_.Run("SELECT min(expires_at) FROM records WHERE owner = ? AND is_tombstone = 0",
                      {owner}));
    KV_ASSIGN_OR_RETURN(int64_t changed, database_.Run(kCatchUpOwner, {owner, earliest}));
    if (changed != 0) continue;
    if (earliest != 0 && (owner != added.owner || earliest < added.expires_at)) {
      KV_ASSIGN_OR_RETURN(
          changed, database_.Run("DELETE FROM records WHERE owner = ? AND is_tombstone = 0 AND "
                                 "expires_at = ? RETURNING 1",
                                 {owner, earliest}, [count](const RecordRow&) { ++*count; }));
    }
    if (changed == 0) {
      return ResourceExhausted(
          "its conversation does not fit its key's share of the {} for stored responses",
          ShownBytes(max_bytes));
    }
  }
}

StatusOr<bool> RecordTable::Sweep(const std::string& name) {
  Record tombstone;
  KV_ASSIGN_OR_RETURN(
      const int64_t id,
      database_.Read(
          "SELECT id, name, scope, owner, account, stamp, expires_at, model, '' FROM records "
          "WHERE name = ? AND is_tombstone = 1 AND id IN unfinished",
          {name}, [&](const RecordRow& row) { tombstone = RecordOfRow(row); }));
  if (id == 0) return false;
  uint64_t count = 0;
  KV_ASSIGN_OR_RETURN(
      const bool has_deleted,
      DeleteBatch(kCoveredTexts, {name, tombstone.cleared(), tombstone.model, tombstone.stamp},
                  &count));
  if (has_deleted) return true;
  KV_RETURN_IF_ERROR(database_.Transact(kErase, [&] {
    // Another process may have put a later clear in its place.
    return database_.Do(
        "DELETE FROM unfinished WHERE id = (SELECT id FROM records WHERE id = ? AND stamp = ?)",
        {id, tombstone.stamp});
  }));
  return false;
}

// `select` gives id, bytes, name and is_tombstone. The journal needs as much space as the deleted rows,
// so a full disk gets one row at a time, and a text that is larger than the reserve is only shredded.
StatusOr<bool> RecordTable::DeleteBatch(std::string_view select, RecordDatabase::Values values,
                                        uint64_t* text_count) {
  std::vector<std::pair<std::string, int64_t>> batch;
  for (const int64_t max_bytes : {kDeletedBytesAtOnce, int64_t{0}}) {
    const Status status = database_.Transact(kErase, [&] {
      batch.clear();
      int64_t bytes = 0;
      KV_RETURN_IF_ERROR(database_.Do(select, values, [&](const RecordRow& row) {
        bytes += row.Number(1);
        if (batch.empty() || bytes < max_bytes) batch.emplace_back(row.Bytes(2), row.Number(3));
      }));
      for (const auto& [name, is_tombstone] : batch)
        KV_RETURN_IF_ERROR(database_.Do(kDeleteRecord, {name, is_tombstone}));
      return OkStatus();
    });
    if (status.ok()) break;
    if (status.code() != RecordDatabase::kDiskIsFull || batch.empty()) return status;
    if (max_bytes == 0)
      KV_RETURN_IF_ERROR(batch[0].second == 0 ? database_.Shred(batch[0].first) : status);
  }
  for (const auto& [name, is_tombstone] : batch) *text_count += is_tombstone == 0 ? 1 : 0;
  return !batch.empty();
}

Status RecordTable::Renew(const std::vector<std::string>& names, TimeUs expires_at, TimeUs now) {
  KV_ASSIGN_OR_RETURN(const int64_t bytes, database_.Read(kUsedBytes));
  if (bytes == 0) return OkStatus();
  return database_.Transact(kStore, [&] {
    if (database_.keeps_conversations())
      return RenewConversation(database_, names, expires_at, now);
    for (const std::string& name : names)
      KV_RETURN_IF_ERROR(database_.Do(kRenewText, {name, expires_at, now}));
    return OkStatus();
  });
}

StatusOr<std::optional<Record>> RecordTable::Held(const std::string& name, bool is_tombstone) {
  std::optional<Record> held;
  KV_RETURN_IF_ERROR(database_.Do(
      "SELECT id, name, scope, owner, account, stamp, max(expires_at, ifnull("
      "(SELECT renewed_until FROM renewed WHERE id = records.id), 0)), model, sealed "
      "FROM records WHERE name = ? AND is_tombstone = ?",
      {name, is_tombstone ? 1 : 0}, [&](const RecordRow& row) { held = RecordOfRow(row); }));
  // A text that has lost its bytes is corrupt, and must not pass for a tombstone.
  if (held.has_value() && !is_tombstone && held->sealed.empty()) held->sealed = "P";
  return held;
}

StatusOr<bool> RecordTable::IsCovered(const Record& text) {
  for (const std::string& name : text.TombstoneNames()) {
    KV_ASSIGN_OR_RETURN(
        const int64_t known,
        database_.Run("SELECT 1 FROM records WHERE name = ? AND is_tombstone = 1 AND stamp >= ?",
                      {name, name == text.name ? 0 : text.stamp}));
    if (known != 0) return true;
  }
  return false;
}

StatusOr<std::vector<Record>> RecordTable::Find(const RecordQuery& query) {
  std::vector<Record> found;
  const Status status = database_.Transact(kRead, [&]() -> Status {
    for (const bool is_tombstone : {false, true}) {
      for (const std::string& name : is_tombstone ? query.tombstones : query.texts) {
        KV_ASSIGN_OR_RETURN(std::optional<Record> held, Held(name, is_tombstone));
        if (!held.has_value()) continue;
        KV_ASSIGN_OR_RETURN(const bool is_covered, is_tombstone ? false : IsCovered(*held));
        if (!is_covered) found.push_back(*std::move(held));
      }
    }
    return OkStatus();
  });
  KV_RETURN_IF_ERROR(status);
  return found;
}

// It reads in pages, because other processes cannot write meanwhile.
StatusOr<std::vector<ListedRecord>> RecordTable::List(std::string_view outbox) {
  std::vector<ListedRecord> found;
  const auto add = [&](const RecordRow& row) {
    found.push_back({.header = RecordOfRow(row),
                     .is_text = row.Number(9) == 0,
                     .bytes = static_cast<uint64_t>(row.Number(10)),
                     .outbox = std::string(outbox)});
  };
  int64_t last_id = 0;
  do {
    KV_ASSIGN_OR_RETURN(
        last_id,
        database_.Read("SELECT id, name, scope, owner, account, stamp, max(expires_at, ifnull("
                       "(SELECT renewed_until FROM renewed WHERE id = records.id), 0)), model, "
                       "'', is_tombstone, bytes "
                       "FROM records WHERE outbox = ? AND id > ? ORDER BY id LIMIT 4096",
                       {outbox, last_id}, add));
  } while (last_id != 0);
  return found;
}

Status RecordTable::MarkSent(const Record& tombstone) {
  return database_.Transact(kErase, [&] {
    return database_.Do("UPDATE records SET outbox = x'' WHERE name = ? AND stamp <= ?",
                        {tombstone.name, tombstone.stamp});
  });
}

StatusOr<std::vector<std::string>> RecordTable::Outboxes() {
  std::vector<std::string> names;
  const auto add = [&](const RecordRow& row) { names.push_back(row.Bytes(0)); };
  KV_RETURN_IF_ERROR(
      database_.Read("SELECT DISTINCT outbox FROM records WHERE outbox > x''", {}, add).status());
  return names;
}

StatusOr<bool> RecordTable::Expire(TimeUs now) {
  constexpr std::string_view kExpired =
      "SELECT id, bytes, name, is_tombstone FROM records WHERE expires_at BETWEEN ? AND ? AND id "
      "NOT IN unfinished LIMIT 128";
  KV_ASSIGN_OR_RETURN(const int64_t overdue, database_.Read(kExpired, {0, now - kOverdueUs}));
  overdue_since_ =
      overdue == 0 ? std::nullopt : std::optional(std::min(now, overdue_since_.value_or(now)));
  const TimeUs from = now - overdue_since_.value_or(now) < kDistrustClockUs ? now - kOverdueUs : 0;
  KV_ASSIGN_OR_RETURN(const int64_t due, database_.Read(kExpired, {from, now}));
  if (due == 0) return false;
  StatusOr<int64_t> caught_up;
  KV_RETURN_IF_ERROR(database_.Transact(kErase, [&] {
    caught_up = database_.Run(kCatchUpDue, {from, now});
    return caught_up.status();
  }));
  if (*caught_up != 0) return true;
  return DeleteBatch(
      "SELECT id, bytes, name, is_tombstone FROM records WHERE expires_at BETWEEN ?1 AND ?2 AND id "
      "NOT IN unfinished AND NOT EXISTS (SELECT 1 FROM renewed WHERE id = records.id AND "
      "renewed_until > ?2) LIMIT 128",
      {from, now}, &numbers_.expired_count);
}

bool RecordTable::DropExcessTombstones() {
  const auto max_count =
      static_cast<int64_t>(std::max(numbers_.limit_bytes / 4, kMemoryRecordsBytes) / kRowBytes);
  const int64_t excess =
      database_.Read("SELECT count(*) FROM records WHERE is_tombstone = 1").value_or(0) - max_count;
  uint64_t count = 0;
  const auto drop = [&] {
    count = 0;
    return database_.Do(kDropTombstones, {excess}, [&](const RecordRow&) { ++count; });
  };
  if (excess <= 0 || !database_.Transact(kErase, drop).ok()) return false;
  numbers_.dropped_tombstone_count += count;
  return count > 0;
}

// Failures show in numbers().
bool RecordTable::Tend(TimeUs now) {
  const auto unfinished = [this](bool is_tombstone) {
    std::string name;
    database_
        .Read(
            "SELECT name FROM unfinished CROSS JOIN records USING (id) WHERE is_tombstone = ? "
            "LIMIT 1",
            {is_tombstone ? 1 : 0}, [&](const RecordRow& row) { name = row.Bytes(0); })
        .IgnoreError();
    return name;
  };
  const int64_t used_bytes = database_.Read(kUsedBytes).value_or(0);
  numbers_.bytes = static_cast<uint64_t>(used_bytes);
  MeasureLimit(used_bytes);
  if (std::abs(now - tidied_at_) >= kTidyUs) {
    database_.FillReserve();
    const std::string shredded = unfinished(/*is_tombstone=*/false);
    const auto remove = [&] { return database_.Do(kDeleteRecord, {shredded, 0}); };
    if ((!shredded.empty() && database_.Transact(kStore, remove).ok()) || DropExcessTombstones())
      return true;
    tidied_at_ = now;
  }
  const std::string tombstone = unfinished(/*is_tombstone=*/true);
  return (!tombstone.empty() && Sweep(tombstone).ok()) || Expire(now).value_or(false);
}

RecordNumbers RecordTable::numbers() const {
  RecordNumbers numbers = numbers_;
  numbers.problem = database_.problem().empty() ? store_problem_ : database_.problem();
  return numbers;
}

}  // namespace kvasir
