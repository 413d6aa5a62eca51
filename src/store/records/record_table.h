// RecordTable: the records of one disk directory or of one process's memory, in SQLite.
//
// Above its quota it displaces texts of the largest account, there of the largest owner. So an account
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

// The quota for records beside `kv_bytes` of KV. In both, 0 stands for no stated size.
uint64_t RecordQuotaBeside(uint64_t kv_bytes);
// The quota without a stated size. It never falls below `used_bytes`, so other files displace nothing.
uint64_t RecordQuotaWithin(uint64_t free_bytes, uint64_t used_bytes);

class RecordTable {
 public:
  struct Options {
    std::string directory = {};                // Empty: in memory.
    uint64_t max_bytes = kMemoryRecordsBytes;  // 0: it follows the disk's free space.
    std::optional<FolderDisk> absent_disk =
        {};  // Set if the directory's disk is unmounted or hangs.
  };
  static constexpr int64_t kRowBytes = 512;  // Charged for each text, besides its bytes.

  explicit RecordTable(Options options) : options_(std::move(options)) {}

  // Durably merges a record, and begins the Sweep of a tombstone. `outbox` names the remote store that
  // still needs it. For a clear, returns the latest stamp of the texts that outlive it; otherwise 0.
  // kResourceExhausted: the text's conversation is larger than its owner's share.
  StatusOr<TimeUs> Merge(const Record& record, std::string_view outbox = "");
  // The same in one transaction. It leaves the sweeps to Tend.
  Status MergeTombstones(std::span<const Record> tombstones);
  // Deletes a batch of the texts under the tombstone of this name. True if more may be left.
  StatusOr<bool> Sweep(const std::string& name);
  // Postpones the expiry of those texts that are there and have not expired. On disk, it writes
  // the same few pages for any length of conversation (record_renewal.h).
  Status Renew(const std::vector<std::string>& names, TimeUs expires_at, TimeUs now);

  // Also returns expired records that Expire has not removed yet.
  StatusOr<std::vector<Record>> Find(const RecordQuery& query);
  // The next records of an outbox ("": of none), with a placeholder for each text. `cursor`
  // starts at 0, and is 0 again after the last one.
  StatusOr<std::vector<Record>> List(std::string_view outbox, int64_t count, int64_t* cursor);
  // Some tombstones that this object got after `cursor`, which starts at 0 and is advanced.
  StatusOr<std::vector<Record>> TombstonesAfter(int64_t* cursor);
  // The room within the quota for a text, which would replace one of the same name.
  StatusOr<int64_t> RoomFor(const std::string& name);
  StatusOr<bool> HasTexts();
  // Whether it is known to have no text, and nothing in an outbox.
  bool IsSpent() { return !HasTexts().value_or(true) && Outboxes().empty(); }

  // Takes records out of their outbox. Texts are removed, and tombstones stay.
  Status MarkSent(const std::vector<Record>& records);
  // Takes a text out of its outbox, and keeps it.
  Status MarkKept(const std::string& name);
  std::vector<std::string> Outboxes();
  Status RenameOutbox(std::string_view from, std::string_view to);

  // Deletes a batch of expired records. True if more may be left.
  StatusOr<bool> Expire(TimeUs now);
  // Sweeps, expires, and sets space aside for a full disk. Call it at the start, every second, and
  // at once if it returns true.
  bool Tend(TimeUs now);
  RecordNumbers numbers() const;  // Never waits.
  // A text that could not be stored is a problem until another is stored, here or, with this, elsewhere.
  void EndStoreProblem() { store_problem_.clear(); }
  bool ProbeWrite() { return database_.ProbeWrite(); }
  bool IsUnused() const { return database_.IsUnused(); }
  const std::string& directory() const { return options_.directory; }

 private:
  using enum RecordDatabase::Purpose;

  StatusOr<std::optional<Record>> Held(const std::string& name, bool is_tombstone);
  StatusOr<bool> IsCovered(const Record& text);
  Status Insert(const Record& record, TimeUs expires_at, std::string_view outbox);
  Status MergeText(const Record& text, std::string_view outbox, uint64_t* displaced_count);
  Status MergeTombstone(const Record& tombstone, std::string_view outbox);
  Status Displace(const Record& added, uint64_t* count);
  StatusOr<bool> DeleteBatch(std::string_view select, RecordDatabase::Values values,
                             uint64_t* text_count);
  bool BoundTombstones();
  uint64_t MeasureQuota(int64_t used_bytes);

  const Options options_;
  RecordDatabase database_{options_.absent_disk.has_value() ? *options_.absent_disk
                                                            : FolderDisk::Of(options_.directory)};
  RecordNumbers numbers_ = {.limit_bytes = options_.max_bytes};
  std::string store_problem_;
  int64_t last_id_ = 0;
  TimeUs tidied_at_ = 0;
  std::optional<TimeUs> overdue_since_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_TABLE_H_
