#include "store/records/record_database.h"

#include <fcntl.h>
#include <sqlite3.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "io/descriptor.h"
#include "io/kept_files.h"
#include "store/quota_room.h"

namespace kvasir {
namespace {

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

// A file of 0.4.0 lacks these, and gets them when it is opened.
// Only the nodes of earlier releases have used `checksums`, but the trigger names it.
// `unfinished` has the tombstones whose texts are not all deleted, and the texts that are only shredded.
constexpr std::string_view kAddedTables = R"(
CREATE {0} TABLE IF NOT EXISTS checksums(id INTEGER PRIMARY KEY, checksum);
CREATE {0} TABLE IF NOT EXISTS unfinished(id INTEGER PRIMARY KEY);
CREATE {0} TRIGGER IF NOT EXISTS forget AFTER DELETE ON records BEGIN
  DELETE FROM checksums WHERE id = old.id;
  DELETE FROM unfinished WHERE id = old.id;
END;
CREATE {0} TRIGGER IF NOT EXISTS recharge AFTER UPDATE OF bytes ON records BEGIN
  UPDATE shares SET bytes = bytes + new.bytes - old.bytes WHERE parent = ''
    OR (parent = 'all' AND name = old.account) OR (parent = old.account AND name = old.owner);
END)";
// See record_renewal.h.
constexpr std::string_view kConversationTables = R"(
SAVEPOINT adding;
CREATE {0} TABLE IF NOT EXISTS conversations(id INTEGER PRIMARY KEY, renewed_until);
CREATE {0} TABLE IF NOT EXISTS turns(id INTEGER PRIMARY KEY, conversation INTEGER);
CREATE INDEX IF NOT EXISTS by_conversation ON turns(conversation);
CREATE {0} VIEW IF NOT EXISTS renewed AS SELECT turns.id AS id, conversation, renewed_until
  FROM turns JOIN conversations ON conversations.id = conversation;
CREATE {0} TRIGGER IF NOT EXISTS forget_turn AFTER DELETE ON records BEGIN
  DELETE FROM turns WHERE id = old.id;
END;
CREATE {0} TRIGGER IF NOT EXISTS forget_conversation AFTER DELETE ON turns BEGIN
  DELETE FROM conversations WHERE id = old.conversation
    AND NOT EXISTS (SELECT 1 FROM turns WHERE conversation = old.conversation);
END;
RELEASE adding)";
constexpr const char* kAddedIndexes = R"(
CREATE INDEX IF NOT EXISTS tombstones ON records(is_tombstone) WHERE is_tombstone = 1;
CREATE INDEX IF NOT EXISTS by_use ON records(owner, is_tombstone, expires_at);
DROP INDEX IF EXISTS by_owner)";
// Release 0.4.0 has charged its tombstones to the quota.
constexpr const char* kRefundTombstones =
    "UPDATE records SET bytes = 0 WHERE is_tombstone = 1 AND bytes > 0";

std::string RecordsFileIn(const std::string& directory) {
  return directory + "/" + kept_files::kResponseDatabase;
}

// If SQLite cannot create a file, it tries to read it, which overwrites the errno.
bool IsQuotaOfFilesFull(const std::string& directory) {
  const std::string path = RecordsFileIn(directory) + "-probe";
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
  if (file.get() < 0) return errno == EDQUOT;
  ::unlink(path.c_str());
  return false;
}

}  // namespace

RecordDatabase::RecordDatabase(FolderDisk disk) : disk_(std::move(disk)) {}

void RecordDatabase::FillReserve() {
  if (!directory_.empty() && !disk_.IsUnmounted()) reserve_.Fill(directory_);
}

// Reading must not create the database, so that it also works on a full disk.
bool RecordDatabase::IsUnused() const {
  if (directory_.empty()) return database_ == nullptr;
  if (disk_.hangs() && database_ == nullptr) return false;
  struct stat file = {};
  const bool is_unused = ::stat(RecordsFileIn(directory_).c_str(), &file) == 0
                             ? file.st_size == 0
                             : errno == ENOENT || errno == ENOTDIR;
  // The responses on an unmounted disk return with it.
  if (!is_unused || !disk_.IsUnmounted()) was_unused_ = is_unused;
  return was_unused_;
}

Status RecordDatabase::Open() {
  if (database_ != nullptr) {
    int moved = 0;  // Operators may delete the directory at any time.
    sqlite3_file_control(database_, "main", SQLITE_FCNTL_HAS_MOVED, &moved);
    if (moved == 0) return OkStatus();
    write_problem_.clear();
    Close();
  }
  const bool on_disk = !directory_.empty();
  const std::string path = on_disk ? RecordsFileIn(directory_) : ":memory:";
  if (on_disk) {
    // After another failure, SQLite fails too.
    if (EnsurePrivateFolder(disk_) == ENODEV) return Internal("{}: {}", path, kUnmountedDisk);
    was_unused_ = false;
    // SQLite would create a file that all users can read.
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
    // Otherwise the partial index makes SQLite plan a query again for each value of a parameter.
    sqlite3_db_config(database_, SQLITE_DBCONFIG_ENABLE_QPSG, 1, nullptr);
    KV_RETURN_IF_ERROR(execute(kTableSettings));
    KV_ASSIGN_OR_RETURN(const int64_t version, Run("PRAGMA user_version"));
    if (version > 1) return Unimplemented("{} is of a later release of Kvasir", path);
    if (version == 0) KV_RETURN_IF_ERROR(execute(kTableSchema));
    // An earlier release's file must also open on a full or read-only disk. The next start tries again.
    if (!execute(fmt::format(kAddedTables, "").c_str()).ok())
      KV_RETURN_IF_ERROR(execute(fmt::format(kAddedTables, "TEMP").c_str()));
    execute(kAddedIndexes).IgnoreError();
    execute(kRefundTombstones).IgnoreError();
    const bool is_added = execute(fmt::format(kConversationTables, "").c_str()).ok();
    keeps_conversations_ = is_added && on_disk;
    if (is_added) return OkStatus();
    execute("ROLLBACK").IgnoreError();
    return execute(fmt::format(kConversationTables, "TEMP").c_str());
  }();
  if (!status.ok()) Close();
  return status;
}

void RecordDatabase::Close() {
  statements_.Clear();
  sqlite3_close(std::exchange(database_, nullptr));
}

Status RecordDatabase::TransactWithReserve(Purpose purpose, const std::function<Status()>& work) {
  Status status;
  do {
    status = Open();
    if (status.ok()) status = Do(purpose == Purpose::kRead ? "BEGIN" : "BEGIN IMMEDIATE");
    if (status.ok()) status = work();
    if (status.ok()) status = Do("COMMIT");
    // Some errors have rolled back already.
    if (!status.ok() && database_ != nullptr) Do("ROLLBACK").IgnoreError();
  } while (status.code() == kDiskIsFull &&
           reserve_.Spend(/*keeps_half=*/purpose != Purpose::kErase));
  return status;
}

Status RecordDatabase::Transact(Purpose purpose, const std::function<Status()>& work) {
  const bool reads = purpose == Purpose::kRead;
  std::string& problem = reads ? read_problem_ : write_problem_;
  problem.clear();
  if (reads && IsUnused()) return OkStatus();
  // SQLite has opened the file only for reading if its disk was read-only then.
  if (!reads && database_ != nullptr && sqlite3_db_readonly(database_, "main") == 1) Close();
  Status status;
  QuotaRoom::Write(directory_, [&] {
    met_quota_ = false;
    status = TransactWithReserve(purpose, work);
    if (status.ok()) return 0;
    return met_quota_ && status.code() == kDiskIsFull ? EDQUOT : EIO;
  });
  if (!reads) reserve_.Restore();  // The journal's space is free again.
  if (!absl::IsResourceExhausted(status)) problem = MessageOf(status);
  return status;
}

StatusOr<int64_t> RecordDatabase::Read(std::string_view sql, Values values, const OnRow& on_row) {
  StatusOr<int64_t> result = 0;
  if (!IsUnused()) {
    const Status status = Open();
    result = status.ok() ? Run(sql, values, on_row) : status;
  }
  read_problem_ = MessageOf(result.status());
  return result;
}

Status RecordDatabase::Shred(std::string_view name) {
  constexpr int kPartBytes = 128 << 10;
  const std::string zeros(kPartBytes, '\0');
  for (int at = 0, bytes = 1; at < bytes; at += kPartBytes) {
    const auto overwrite = [&]() -> Status {
      KV_ASSIGN_OR_RETURN(
          const int64_t id,
          Run("SELECT id FROM records WHERE name = ? AND is_tombstone = 0", {name}));
      sqlite3_blob* blob = nullptr;
      if (sqlite3_blob_open(database_, "main", "records", "sealed", id, 1, &blob) != SQLITE_OK)
        return LastError();
      bytes = sqlite3_blob_bytes(blob);
      const int code = sqlite3_blob_write(blob, zeros.data(), std::min(kPartBytes, bytes - at), at);
      const Status status = code == SQLITE_OK ? OkStatus() : LastError();
      sqlite3_blob_close(blob);
      return status.ok() && at + kPartBytes >= bytes
                 ? Do("REPLACE INTO unfinished VALUES (?)", {id})
                 : status;
    };
    KV_RETURN_IF_ERROR(Transact(Purpose::kErase, overwrite));
  }
  return OkStatus();
}

Status RecordDatabase::LastError() {
  const int code = sqlite3_errcode(database_);
  // SQLite reports a full disk quota as an I/O error, and does not note the errno of a failed commit.
  const auto is_caused_by = [&, last_error = errno](int error) {
    return (code == SQLITE_IOERR || code == SQLITE_CANTOPEN) &&
           (last_error == error || sqlite3_system_errno(database_) == error);
  };
  const bool is_quota =
      is_caused_by(EDQUOT) || (code == SQLITE_CANTOPEN && IsQuotaOfFilesFull(directory_));
  met_quota_ |= is_quota;
  const char* advice = "";
  if (is_quota) {
    advice = "; the file system's quota is full: make room, or give --responses another place";
  } else if (code == SQLITE_CORRUPT || code == SQLITE_NOTADB) {
    advice = "; restore the file, or move it away to start an empty one";
  } else if ((code == SQLITE_BUSY && errno == ENOLCK) ||
             sqlite3_extended_errcode(database_) == SQLITE_IOERR_LOCK) {
    advice = "; the file system has no locks: give --responses a local folder or PostgreSQL";
  }
  const bool is_full = code == SQLITE_FULL || is_quota || is_caused_by(ENOSPC);
  return MakeStatus(
      is_full ? kDiskIsFull : StatusCode::kInternal,
      fmt::format("{}: {}{}", RecordsFileIn(directory_), sqlite3_errmsg(database_), advice));
}

}  // namespace kvasir
