// RecordTable: the records of one disk directory or of one process's memory, in SQLite.
//
// Above its quota it evicts from the largest account, there from the largest owner, the oldest first.
// So an account that is below an equal share never loses a record to another.
// Invariant: it holds no text that one of its tombstones covers, not even in free pages.
// Thread:    one at a time; calls wait for the disk. Processes may share a directory.
#ifndef KVASIR_STORE_RECORDS_RECORD_TABLE_H_
#define KVASIR_STORE_RECORDS_RECORD_TABLE_H_

#include <cstdint>
#include <functional>
#include <initializer_list>
#include <map>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "base/status.h"
#include "io/disk_reserve.h"
#include "store/records/record.h"

struct sqlite3;
struct sqlite3_stmt;

namespace kvasir {

inline constexpr uint64_t kMemoryRecordsBytes = uint64_t{64} << 20;

// The quota for records beside `kv_bytes` of KV; 0 stands for a disk without a stated size.
uint64_t RecordQuotaBeside(uint64_t kv_bytes);

class RecordTable {
 public:
  struct Options {
    std::string directory = {};  // Empty: in memory.
    uint64_t max_bytes = kMemoryRecordsBytes;
  };
  static constexpr int64_t kRowBytes = 512;  // Charged for each record, besides its text.

  explicit RecordTable(Options options) : options_(std::move(options)) {}
  ~RecordTable() { Close(); }
  RecordTable(const RecordTable&) = delete;
  RecordTable& operator=(const RecordTable&) = delete;

  // Durably adds a record, unless the table has it or a tombstone for it. `outbox` names the remote
  // store that still needs it. For a clear, returns the latest stamp of the texts that outlived it;
  // otherwise 0. kResourceExhausted: the text is larger than its owner's share.
  StatusOr<TimeUs> Merge(const Record& record, std::string_view outbox = "");
  // Also returns expired records that Expire has not removed yet.
  StatusOr<std::vector<Record>> Find(const RecordQuery& query);
  // The next records of an outbox ("": of none), with a placeholder for each text. `cursor`
  // starts at 0, and is 0 again after the last one.
  StatusOr<std::vector<Record>> List(std::string_view outbox, int64_t count, int64_t* cursor);
  StatusOr<int64_t> FreeBytes();  // Within the quota.
  // Takes records out of their outbox. Texts are removed, and tombstones stay.
  Status MarkSent(const std::vector<Record>& records);
  // Call it at the start and then regularly: it also sets space aside for a full disk.
  Status Expire(TimeUs now);

 private:
  using Values = std::initializer_list<std::variant<int64_t, std::string_view>>;

  bool IsUnused() const;
  Status Open();
  void Close();
  Status Transact(const char* begin, const std::function<Status()>& work);
  StatusOr<int64_t> Run(std::string_view sql, Values values = {},
                        std::vector<Record>* rows = nullptr);
  Status Insert(const Record& record, std::string_view outbox);
  Status LastError() const;

  const Options options_;
  DiskReserve reserve_;
  sqlite3* database_ = nullptr;
  std::map<std::string_view, sqlite3_stmt*> statements_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_TABLE_H_
