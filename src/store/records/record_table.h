// RecordTable: stored responses in SQLite, in a directory or in one process's memory.
//
// A record is a *text*, which is one response, or a *tombstone*, which erases one text or, as a
// *clear*, all earlier texts of a scope or an owner (record.h). A tombstone hides its texts at
// once, and Sweep deletes them. A tombstone that must still be sent to another database is in an
// *outbox*, which is a label that the caller has chosen for that database.
//
// Above its quota, the table *displaces* (evicts) texts. It takes the account (API key) with the
// most bytes, and within that the owner (client) with the most. So an account below an equal share
// never loses a text to another. All of that owner's texts with the earliest expiry go together:
// they are its least recently used conversation. Tombstones do not count for the quota, and have a
// limit of their own. Without a quota, the table displaces nothing, and refuses texts on a nearly
// full disk.
//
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

#include "store/records/listed_record.h"
#include "store/records/record.h"
#include "store/records/record_database.h"
#include "store/records/record_numbers.h"

namespace kvasir {

// The quota of a table in memory. It is also the least room that any table gives its tombstones,
// and that a table without a quota gives its texts.
inline constexpr uint64_t kMemoryRecordsBytes = uint64_t{64} << 20;

class RecordTable {
 public:
  struct Options {
    FolderDisk folder = {};                    // Without a path: in memory.
    uint64_t max_bytes = kMemoryRecordsBytes;  // The quota; 0: none.
  };
  static constexpr int64_t kRowBytes = 512;  // The quota counts this overhead for each text.

  explicit RecordTable(Options options) : options_(std::move(options)) {}

  // Durably adds a record. If the table has it already, the later stamp of a tombstone and the
  // later expiry win. A text that a tombstone covers is left out, which is no error. A tombstone
  // gets its first Sweep, and goes into `outbox` unless that is empty.
  //
  // The result is 0, unless the record is a clear and some texts of its scope or owner are too new
  // for it to cover. Then it is their latest stamp, by which the caller notices a clock that was
  // set back. kResourceExhausted: the text's conversation is larger than its owner's share.
  StatusOr<TimeUs> Merge(const Record& record, std::string_view outbox = "");
  // Merges many records in one transaction. It leaves out the texts that have no room, and does no
  // Sweep.
  Status MergeWithoutDisplacing(std::span<const Record> records);
  // Deletes the texts that have the names of these records, and leaves no tombstone.
  Status Remove(std::span<const Record> texts);
  // Deletes a batch of the texts under the tombstone of this name. True if more may be left.
  StatusOr<bool> Sweep(const std::string& name);
  // Postpones the expiry of those texts that are there and have not expired. On disk, it writes
  // the same few pages for any length of conversation (record_renewal.h).
  Status Renew(const std::vector<std::string>& names, TimeUs expires_at, TimeUs now);

  // Returns the records of the query that exist, also expired ones that Expire has not removed yet.
  // Texts that a tombstone covers are left out.
  StatusOr<std::vector<Record>> Find(const RecordQuery& query);
  // All records in an outbox, or with "" all that are in none. The contents are not read.
  StatusOr<std::vector<ListedRecord>> List(std::string_view outbox);
  // Takes the tombstone out of its outbox, unless a later one of its name has replaced it.
  Status MarkSent(const Record& tombstone);
  StatusOr<std::vector<std::string>> Outboxes();  // The names of those that are not empty.

  // Deletes a batch of expired records. True if more may be left.
  StatusOr<bool> Expire(TimeUs now);
  // Sweeps, expires, and sets space aside for a full disk. Call it at the start, every second, and
  // at once if it returns true.
  bool Tend(TimeUs now);
  RecordNumbers numbers() const;  // Never waits.
  // Creates the database's file, which otherwise comes with the first write.
  Status Create();
  bool IsUnused() const { return database_.IsUnused(); }  // True while nothing was ever written.

 private:
  using enum RecordDatabase::Purpose;

  // The stored record, even if it is covered or expired.
  StatusOr<std::optional<Record>> Held(const std::string& name, bool is_tombstone);
  StatusOr<bool> IsCovered(const Record& text);
  // Returns the new row's id.
  StatusOr<int64_t> Insert(const Record& record, TimeUs expires_at, std::string_view outbox);
  StatusOr<bool> MergeText(const Record& text);  // True if it is added, and not just renewed.
  Status MergeTombstone(const Record& tombstone, std::string_view outbox);
  // Evicts texts until the quota is met, and sets `count` to their number.
  Status Displace(const Record& added, uint64_t* count);
  // Deletes some of the rows that the query `select` gives, and adds the number of texts among them
  // to `text_count`. False if there were none.
  StatusOr<bool> DeleteBatch(std::string_view select, RecordDatabase::Values values,
                             uint64_t* text_count);
  bool DropExcessTombstones();                // True if it has dropped some.
  uint64_t MeasureLimit(int64_t used_bytes);  // The quota, or else the room on the disk.
  StatusOr<bool> HasRoomFor(const Record& text);

  const Options options_;
  RecordDatabase database_{options_.folder};
  RecordNumbers numbers_ = {.limit_bytes = options_.max_bytes};
  std::string store_problem_;  // Why the last text was not stored, until another one is.
  TimeUs tidied_at_ = 0;       // When Tend last did the work that is due once a minute.
  // Since when Expire has seen records that expired over a week ago. Those suggest a wrong clock,
  // so it waits for an hour before it deletes them.
  std::optional<TimeUs> overdue_since_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_TABLE_H_
