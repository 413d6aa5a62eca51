// RecordDatabase: the SQLite file in which a RecordTable keeps stored responses. It creates the
// schema, and runs statements and transactions.
//
// SQLite needs space for its journal even to delete. So some disk space is set aside as a
// *reserve*, and is given up when a transaction finds the disk full.
// Thread: one at a time; calls wait for the disk.
#ifndef KVASIR_STORE_RECORDS_RECORD_DATABASE_H_
#define KVASIR_STORE_RECORDS_RECORD_DATABASE_H_

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "io/disk_reserve.h"
#include "io/folder_disk.h"
#include "store/sqlite_statements.h"

namespace kvasir {

class RecordDatabase {
 public:
  // What a transaction does.
  // On a full disk, storing may use half of the reserve, and erasing all of it.
  enum class Purpose : uint8_t { kRead, kStore, kErase };
  using Values = SqliteStatements::Values;
  using Row = SqliteStatements::Row;
  using OnRow = SqliteStatements::OnRow;
  // The code of an error that a full disk, or the file system's quota, has caused.
  static constexpr StatusCode kDiskIsFull = StatusCode::kUnavailable;

  // The file is opened at its first use. If `disk` has an empty path, the database is in memory.
  explicit RecordDatabase(FolderDisk disk);
  ~RecordDatabase() { Close(); }

  // Runs `work` in a transaction, which is rolled back if `work` fails. If the disk is full, it
  // frees space and runs `work` again. With kRead, it succeeds without `work` while IsUnused().
  Status Transact(Purpose purpose, const std::function<Status()>& work);
  // As SqliteStatements::Run. REQUIRES: within Transact.
  StatusOr<int64_t> Run(std::string_view sql, Values values = {}, const OnRow& on_row = nullptr) {
    return statements_.Run(database_, sql, values, on_row);
  }
  // As Run, without the result.
  Status Do(std::string_view sql, Values values = {}, const OnRow& on_row = nullptr) {
    return Run(sql, values, on_row).status();
  }
  // As Run, for a query outside Transact. It returns 0 without running `sql` while IsUnused().
  StatusOr<int64_t> Read(std::string_view sql, Values values = {}, const OnRow& on_row = nullptr);
  // Overwrites the content of a response with zeros, in transactions that need little space. This
  // erases a response that is too large to delete on a full disk. Its row stays, and
  // RecordTable::Tend deletes it later. `name` is its Record::name.
  Status Shred(std::string_view name);
  void FillReserve();  // Sets the reserve aside, as far as the disk has room.
  // Whether the tables that group responses into conversations (record_renewal.h) are on the disk.
  // If not, they exist only in memory, and the caller must leave them empty.
  // REQUIRES: within Transact, which opens the file.
  bool keeps_conversations() const { return keeps_conversations_; }
  bool IsUnused() const;  // True while nothing was ever written.

  // Why the last read or the last write has failed; empty if neither has.
  const std::string& problem() const {
    return read_problem_.empty() ? write_problem_ : read_problem_;
  }

 private:
  Status Open();
  void Close();
  Status TransactWithReserve(Purpose purpose, const std::function<Status()>& work);
  Status LastError();

  const FolderDisk disk_;
  const std::string directory_ = disk_.path;
  mutable bool was_unused_ = false;  // The result of IsUnused when the disk was last seen mounted.
  DiskReserve reserve_;
  sqlite3* database_ = nullptr;
  bool keeps_conversations_ = false;
  bool met_quota_ = false;  // The file system's quota has refused a write of this transaction.
  SqliteStatements statements_{[this] { return LastError(); }};
  std::string read_problem_;
  std::string write_problem_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_DATABASE_H_
