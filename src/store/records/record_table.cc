#include "store/records/record_table.h"

#include <fcntl.h>
#include <sqlite3.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>

#include "base/byte_size.h"
#include "io/descriptor.h"

namespace kvasir {
namespace {

constexpr const char* kRecordsFile = "/responses.db";
constexpr StatusCode kDiskIsFull = StatusCode::kUnavailable;
constexpr int kTableBusyMs = 5'000;

// A write-ahead log would keep deleted text, and cannot be opened on a full disk.
constexpr const char* kTableSettings =
    "PRAGMA secure_delete = ON; PRAGMA temp_store = MEMORY; PRAGMA journal_mode = TRUNCATE;"
    "PRAGMA synchronous = FULL";

// `shares` is a tree of sums: the root 'all', its accounts, and their owners.
constexpr const char* kTableSchema = R"(
PRAGMA auto_vacuum = FULL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS records(id INTEGER PRIMARY KEY, name, scope, owner, account, stamp,
  expires_at, is_tombstone, bytes, outbox, model, sealed, UNIQUE(name, is_tombstone));
CREATE INDEX IF NOT EXISTS by_scope ON records(scope);
CREATE INDEX IF NOT EXISTS by_owner ON records(owner, expires_at);
CREATE INDEX IF NOT EXISTS by_expiry ON records(expires_at);
CREATE INDEX IF NOT EXISTS by_outbox ON records(outbox);
CREATE TABLE IF NOT EXISTS shares(parent, name, bytes, PRIMARY KEY(parent, name)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_bytes ON shares(parent, bytes);
CREATE TRIGGER IF NOT EXISTS charge AFTER INSERT ON records BEGIN
  INSERT INTO shares VALUES ('', 'all', new.bytes), ('all', new.account, new.bytes),
    (new.account, new.owner, new.bytes) ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;
END;
CREATE TRIGGER IF NOT EXISTS refund AFTER DELETE ON records BEGIN
  INSERT INTO shares VALUES ('', 'all', old.bytes), ('all', old.account, old.bytes),
    (old.account, old.owner, old.bytes) ON CONFLICT DO UPDATE SET bytes = bytes - excluded.bytes;
  DELETE FROM shares WHERE parent IN ('all', old.account) AND bytes = 0;
END;
PRAGMA user_version = 1;
COMMIT)";

constexpr std::string_view kEvictRecord = R"(
DELETE FROM records WHERE id = (SELECT id FROM records WHERE owner =
  (SELECT name FROM shares WHERE parent =
    (SELECT name FROM shares WHERE parent = 'all' ORDER BY bytes DESC LIMIT 1)
  ORDER BY bytes DESC LIMIT 1)
ORDER BY expires_at LIMIT 1) RETURNING id)";

Record RecordOfRow(sqlite3_stmt* row) {
  const auto bytes = [row](int column) {
    const auto* const data = static_cast<const char*>(sqlite3_column_blob(row, column));
    return std::string(data, data + sqlite3_column_bytes(row, column));
  };
  return {bytes(1),
          bytes(2),
          bytes(3),
          bytes(4),
          sqlite3_column_int64(row, 5),
          sqlite3_column_int64(row, 6),
          bytes(8),
          bytes(7)};
}

}  // namespace

uint64_t RecordQuotaBeside(uint64_t kv_bytes) {
  if (kv_bytes == 0) return uint64_t{1} << 30;
  return std::max(kv_bytes / 10, std::min(kv_bytes, kMemoryRecordsBytes));
}

StatusOr<TimeUs> RecordTable::Merge(const Record& record, std::string_view outbox) {
  TimeUs survivor = 0;
  const Status status = Transact("BEGIN IMMEDIATE", [&]() -> Status {
    if (!record.is_tombstone()) {
      for (const std::string& name : record.TombstoneNames()) {
        KV_ASSIGN_OR_RETURN(const int64_t known,
                            Run("SELECT 1 FROM records WHERE name = ? AND stamp >= ?",
                                {name, name == record.name ? 0 : record.stamp}));
        if (known != 0) return OkStatus();
      }
      return Insert(record, outbox);
    }
    const std::string cleared = record.cleared();
    KV_RETURN_IF_ERROR(
        Run("DELETE FROM records WHERE NOT is_tombstone AND (scope = ?1 OR owner = ?1) "
            "AND ?2 IN (x'', model) AND stamp <= ?3",
            {cleared, record.model, record.stamp})
            .status());
    KV_RETURN_IF_ERROR(Run("DELETE FROM records WHERE name = ? AND (stamp < ? OR NOT is_tombstone)",
                           {record.name, record.stamp})
                           .status());
    KV_ASSIGN_OR_RETURN(survivor, Run("SELECT max(stamp) FROM records WHERE NOT is_tombstone AND "
                                      "(scope = ?1 OR owner = ?1) AND ?2 IN (x'', model)",
                                      {cleared, record.model}));
    return Insert(record, outbox);
  });
  KV_RETURN_IF_ERROR(status);
  return survivor;
}

// If the new record is itself evicted, the transaction fails, which brings the others back.
Status RecordTable::Insert(const Record& record, std::string_view outbox) {
  KV_ASSIGN_OR_RETURN(
      const int64_t id,
      Run("INSERT INTO records VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) "
          "ON CONFLICT DO NOTHING RETURNING id",
          {record.name, record.scope, record.owner, record.account, record.stamp, record.expires_at,
           record.is_tombstone() ? 1 : 0, kRowBytes + std::ssize(record.sealed), outbox,
           record.model, record.sealed}));
  while (true) {
    KV_ASSIGN_OR_RETURN(const int64_t bytes, Run("SELECT bytes FROM shares WHERE parent = ''"));
    if (std::cmp_less_equal(bytes, options_.max_bytes)) return OkStatus();
    KV_ASSIGN_OR_RETURN(const int64_t evicted, Run(kEvictRecord));
    if (evicted == 0 || (evicted == id && !record.is_tombstone())) {
      return ResourceExhausted("it does not fit its key's share of the {} for stored responses",
                               ShownBytes(options_.max_bytes));
    }
  }
}

StatusOr<std::vector<Record>> RecordTable::Find(const RecordQuery& query) {
  std::vector<Record> found;
  if (IsUnused()) return found;
  const Status status = Transact("BEGIN", [&] {
    for (const int is_tombstone : {0, 1}) {
      for (const std::string& name : is_tombstone == 1 ? query.tombstones : query.texts) {
        KV_RETURN_IF_ERROR(
            Run("SELECT id, name, scope, owner, account, stamp, expires_at, model, sealed "
                "FROM records WHERE name = ? AND is_tombstone = ?",
                {name, is_tombstone}, &found)
                .status());
      }
    }
    return OkStatus();
  });
  KV_RETURN_IF_ERROR(status);
  return found;
}

StatusOr<std::vector<Record>> RecordTable::List(std::string_view outbox, int64_t count,
                                                int64_t* cursor) {
  std::vector<Record> found;
  const int64_t after = std::exchange(*cursor, 0);
  if (IsUnused()) return found;
  KV_RETURN_IF_ERROR(Open());
  KV_ASSIGN_OR_RETURN(const int64_t last,
                      Run("SELECT id, name, scope, owner, account, stamp, expires_at, model, "
                          "iif(is_tombstone, '', '?') "
                          "FROM records WHERE outbox = ? AND id > ? ORDER BY id LIMIT ?",
                          {outbox, after, count}, &found));
  if (std::ssize(found) == count) *cursor = last;
  return found;
}

StatusOr<int64_t> RecordTable::FreeBytes() {
  const auto quota = static_cast<int64_t>(options_.max_bytes);
  if (IsUnused()) return quota;
  KV_RETURN_IF_ERROR(Open());
  KV_ASSIGN_OR_RETURN(const int64_t used, Run("SELECT bytes FROM shares WHERE parent = ''"));
  return quota - used;
}

Status RecordTable::MarkSent(const std::vector<Record>& records) {
  if (records.empty()) return OkStatus();
  return Transact("BEGIN IMMEDIATE", [&] {
    for (const Record& record : records) {
      const char* const sql =
          record.is_tombstone()
              ? "UPDATE records SET outbox = x'' WHERE name = ? AND stamp = ?"
              : "DELETE FROM records WHERE name = ? AND stamp = ? AND NOT is_tombstone";
      KV_RETURN_IF_ERROR(Run(sql, {record.name, record.stamp}).status());
    }
    return OkStatus();
  });
}

Status RecordTable::Expire(TimeUs now) {
  if (!options_.directory.empty()) reserve_.Fill(options_.directory);
  if (IsUnused()) return OkStatus();
  KV_RETURN_IF_ERROR(Open());
  return Run("DELETE FROM records WHERE expires_at <= ?", {now}).status();
}

// Reading must not create the database, so that it also works on a full disk.
bool RecordTable::IsUnused() const {
  if (options_.directory.empty()) return database_ == nullptr;
  struct stat file = {};
  if (::stat((options_.directory + kRecordsFile).c_str(), &file) != 0)
    return errno == ENOENT || errno == ENOTDIR;
  return file.st_size == 0;
}

Status RecordTable::Open() {
  if (database_ != nullptr) {
    int moved = 0;  // Operators may delete the directory at any time.
    sqlite3_file_control(database_, "main", SQLITE_FCNTL_HAS_MOVED, &moved);
    if (moved == 0) return OkStatus();
    Close();
  }
  const bool on_disk = !options_.directory.empty();
  const std::string path = on_disk ? options_.directory + kRecordsFile : ":memory:";
  if (on_disk) {  // SQLite would create a file that all users can read.
    ::mkdir(options_.directory.c_str(), 0700);
    const Descriptor created(::open(path.c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  }
  const auto execute = [this](const char* sql) {
    return sqlite3_exec(database_, sql, nullptr, nullptr, nullptr) == SQLITE_OK ? OkStatus()
                                                                                : LastError();
  };
  Status status = [&]() -> Status {
    if (sqlite3_open_v2(path.c_str(), &database_, SQLITE_OPEN_READWRITE, nullptr) != SQLITE_OK)
      return LastError();
    sqlite3_busy_timeout(database_, kTableBusyMs);
    KV_RETURN_IF_ERROR(execute(kTableSettings));
    KV_ASSIGN_OR_RETURN(const int64_t version, Run("PRAGMA user_version"));
    if (version > 1) return Unimplemented("{} is of a later release of Kvasir", path);
    return version == 1 ? OkStatus() : execute(kTableSchema);
  }();
  if (!status.ok()) Close();
  return status;
}

void RecordTable::Close() {
  for (const auto& [sql, statement] : std::exchange(statements_, {})) sqlite3_finalize(statement);
  sqlite3_close(std::exchange(database_, nullptr));
}

Status RecordTable::Transact(const char* begin, const std::function<Status()>& work) {
  while (true) {
    Status status = Open();
    if (status.ok()) status = Run(begin).status();
    if (status.ok()) status = work();
    if (status.ok()) status = Run("COMMIT").status();
    // Some errors have rolled back already.
    if (!status.ok() && database_ != nullptr) Run("ROLLBACK").IgnoreError();
    if (status.code() != kDiskIsFull || !reserve_.Spend()) return status;
  }
}

// Returns the first column of the last row, or 0. REQUIRES: `sql` is a constant.
StatusOr<int64_t> RecordTable::Run(std::string_view sql, Values values, std::vector<Record>* rows) {
  sqlite3_stmt*& statement = statements_[sql];
  if (statement == nullptr &&
      sqlite3_prepare_v2(database_, sql.data(), static_cast<int>(sql.size()), &statement,
                         nullptr) != SQLITE_OK) {
    return LastError();
  }
  int index = 0;
  for (const auto& value : values) {
    if (const auto* const bytes = std::get_if<std::string_view>(&value)) {
      sqlite3_bind_blob64(statement, ++index, bytes->data(), bytes->size(), SQLITE_STATIC);
    } else {
      sqlite3_bind_int64(statement, ++index, std::get<int64_t>(value));
    }
  }
  StatusOr<int64_t> result = 0;
  int step = sqlite3_step(statement);
  for (; step == SQLITE_ROW; step = sqlite3_step(statement)) {
    result = sqlite3_column_int64(statement, 0);
    if (rows != nullptr) rows->push_back(RecordOfRow(statement));
  }
  if (step != SQLITE_DONE) result = LastError();
  sqlite3_reset(statement);
  return result;
}

Status RecordTable::LastError() const {
  const int code = sqlite3_errcode(database_);
  const bool damaged = code == SQLITE_CORRUPT || code == SQLITE_NOTADB;
  return MakeStatus(
      code == SQLITE_FULL ? kDiskIsFull : StatusCode::kInternal,
      fmt::format("{}{}: {}{}", options_.directory, kRecordsFile, sqlite3_errmsg(database_),
                  damaged ? "; restore the file, or move it away to start an empty one" : ""));
}

}  // namespace kvasir
