// RecordTable: the records of one disk directory or of one process's memory, in SQLite.
//
// Without a quota it displaces nothing, and refuses texts on a nearly full disk.
// Above a quota it displaces texts of the largest account, there of the largest owner. So an account
// below an equal share never loses a text to another. All texts with the earliest expiry go together:
// they are the least recently used conversation. Tombstones have a bound of their own.
// Invariant: it returns no text that one of its tombstones covers. Once Sweep is done, it holds none,
//            not even in free pages.
// Thread:    one at a time; calls wait for the disk. Processes may share a directory.
#ifndef KVASIR_STORE_RECORDS_RECORD_TABLE_H_
#define KVASIR_STORE_RECORDS_RECORD_TABLE_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "store/records/record.h"
#include "store/records/record_database.h"
#include "store/records/record_numbers.h"

namespace kvasir {

inline constexpr uint64_t kMemoryRecordsBytes = uint64_t{64} << 20;

class RecordTable {
 public:
  struct Options {
    FolderDisk folder = {};                    // Without a path: in memory.
    uint64_t max_bytes = kMemoryRecordsBytes;  // The quota; 0: none.
  };
  static constexpr int64_t kRowBytes = 512;  // Charged for each text, besides its bytes.

  explicit RecordTable(Options options) : options_(std::move(options)) {}

  // Durably merges a record, and begins the Sweep of a tombstone. `outbox` names the database that
  // still needs it. For a clear, returns the latest stamp of the texts that outlive it; otherwise 0.
  // kResourceExhausted: the text's conversation is larger than its owner's share.
  StatusOr<TimeUs> Merge(const Record& record, std::string_view outbox = "");
  // The same in one transaction. It leaves out the texts that have no room, and begins no Sweep.
  Status MergeWithoutDisplacing(std::span<const Record> records);
  // Deletes the texts with these names, and leaves no tombstone.
  Status Remove(std::span<const Record> texts);
  // Deletes a batch of the texts under the tombstone of this name. True if more may be left.
  StatusOr<bool> Sweep(const std::string& name);
  // Postpones the expiry of those texts that are there and have not expired. On disk, it writes
  // the same few pages for any length of conversation (record_renewal.h).
  Status Renew(const std::vector<std::string>& names, TimeUs expires_at, TimeUs now);

  // Also returns expired records that Expire has not removed yet.
  StatusOr<std::vector<Record>> Find(const RecordQuery& query);
  // All records of an outbox ("": of none), with the decimal size of each text in its place.
  StatusOr<std::vector<Record>> List(std::string_view outbox);
  Status MarkSent(const Record& tombstone);  // Takes it out of its outbox.
  StatusOr<std::vector<std::string>> Outboxes();

  // Deletes a batch of expired records. True if more may be left.
  StatusOr<bool> Expire(TimeUs now);
  // Sweeps, expires, and sets space aside for a full disk. Call it at the start, every second, and
  // at once if it returns true.
  bool Tend(TimeUs now);
  RecordNumbers numbers() const;  // Never waits.
  // Creates the database's file, which otherwise comes with the first write.
  Status Create();
  bool IsUnused() const { return database_.IsUnused(); }

 private:
  using enum RecordDatabase::Purpose;

  StatusOr<std::optional<Record>> Held(const std::string& name, bool is_tombstone);
  StatusOr<bool> IsCovered(const Record& text);
  StatusOr<int64_t> Insert(const Record& record, TimeUs expires_at, std::string_view outbox);
  StatusOr<bool> MergeText(const Record& text);
  Status MergeTombstone(const Record& tombstone, std::string_view outbox);
  Status Displace(const Record& added, uint64_t* count);
  StatusOr<bool> DeleteBatch(std::string_view select, RecordDatabase::Values values,
                             uint64_t* text_count);
  bool BoundTombstones();
  uint64_t MeasureLimit(int64_t used_bytes);
  StatusOr<bool> HasRoomFor(const Record& text);

  const Options options_;
  RecordDatabase database_{options_.folder};
  RecordNumbers numbers_ = {.limit_bytes = options_.max_bytes};
  std::string store_problem_;  // Why the last text was not stored, until another one is.
  TimeUs tidied_at_ = 0;
  std::optional<TimeUs> overdue_since_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_TABLE_H_
