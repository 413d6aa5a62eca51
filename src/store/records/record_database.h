// RecordDatabase: the SQLite file of a RecordTable: its schema, transactions, and reserve of disk space.
// Thread: one at a time; calls wait for the disk.
#ifndef KVASIR_STORE_RECORDS_RECORD_DATABASE_H_
#define KVASIR_STORE_RECORDS_RECORD_DATABASE_H_

#include <cstdint>
#include <functional>
#include <initializer_list>
#include <map>
#include <string>
#include <string_view>
#include <variant>

#include "base/status.h"
#include "io/disk_reserve.h"
#include "io/folder_disk.h"

struct sqlite3;
struct sqlite3_stmt;

namespace kvasir {

class RecordDatabase {
 public:
  // On a full disk, storing may use half of the reserve, and erasing all of it.
  enum class Purpose : uint8_t { kRead, kStore, kErase };
  using Values = std::initializer_list<std::variant<int64_t, std::string_view>>;
  struct Row {
    int64_t Number(int column) const;
    std::string Bytes(int column) const;

    sqlite3_stmt* statement;
  };
  using OnRow = std::function<void(const Row&)>;
  static constexpr StatusCode kDiskIsFull = StatusCode::kUnavailable;

  // With an empty path, it is in memory.
  explicit RecordDatabase(FolderDisk disk);
  ~RecordDatabase() { Close(); }

  // `work` is repeated if the disk is full. A read skips it while nothing was ever written.
  Status Transact(Purpose purpose, const std::function<Status()>& work);
  // Returns the first column of the last row, or 0. REQUIRES: within Transact; `sql` is a constant.
  StatusOr<int64_t> Run(std::string_view sql, Values values = {}, const OnRow& on_row = nullptr);
  Status Do(std::string_view sql, Values values = {}, const OnRow& on_row = nullptr) {
    return Run(sql, values, on_row).status();
  }
  // As Run, but as a transaction of its own.
  StatusOr<int64_t> Read(std::string_view sql, Values values = {}, const OnRow& on_row = nullptr);
  // Overwrites the text of a record with zeros, in transactions that need little space.
  Status Shred(std::string_view name);
  void FillReserve();
  // Whether the tables of record_renewal.h are on disk. Otherwise they are to stay empty.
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
  mutable bool was_unused_ = false;  // When its disk was last seen mounted.
  DiskReserve reserve_;
  sqlite3* database_ = nullptr;
  bool keeps_conversations_ = false;
  bool met_quota_ = false;  // In this transaction.
  std::map<const char*, sqlite3_stmt*> statements_;
  std::string read_problem_;
  std::string write_problem_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_DATABASE_H_
