// DiskJournal: a log in which the processes that share a directory of KV blocks announce their
// changes.
//
// It is the directory's file `lock`. Its header also keeps counters that must survive a restart:
//
//   offset  bytes
//        0      8  the Unix time at which the present 24 hours of write_budget.h began
//        8      8  bytes written since then
//       16      8  generation; it changes whenever records are removed or could not be appended
//       24      4  the day, counted from 1970, for which the next field holds
//       28      4  how often the cache has shrunk without getting below a quota (quota_limit.h)
//       32         records, one for each DiskChange
//
// The blocks' files are authoritative, and the journal only saves listing the directory again. A
// reader that has missed records, or finds a damaged one, is told to list it. A process that is
// alone appends nothing. No process ever waits for another, so one that is stopped holds up none.
// Thread: any, but only one at a time may call Read.
#ifndef KVASIR_STORE_DISK_DISK_JOURNAL_H_
#define KVASIR_STORE_DISK_DISK_JOURNAL_H_

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "store/disk/disk_index.h"

namespace kvasir {

// What has happened to one block. kRootErased is for all blocks in the folder of `entry.root`.
struct DiskChange {
  enum class Kind : uint64_t { kWritten, kUsed, kErased, kRootErased };
  Kind kind{};
  // kWritten needs all fields, kUsed the name and the stamp, kErased the name, and kRootErased the
  // root.
  DiskIndex::Entry entry;
};

class DiskJournal {
 public:
  // The first two fields of the header.
  struct Day {
    TimeUs began = 0;  // Unix time; 0: no day was saved.
    uint64_t written_bytes = 0;
    friend bool operator==(const Day&, const Day&) = default;
  };

  // Opens or creates the file. Read skips the records that it has now. An error has the errno's
  // text.
  static StatusOr<std::shared_ptr<DiskJournal>> Open(const std::string& directory);

  bool IsShared() const;    // Another process has it open, or locks cannot rule that out.
  bool WasRemoved() const;  // Its file is not the one in the directory any more.

  // Announces changes of this process. If the write fails, the other processes' Read returns false.
  void Append(std::span<const DiskChange> changes) const;
  // Appends the changes that other processes have announced since the last call. Returns false if
  // some are lost; the caller must then list the directory.
  [[nodiscard]] bool Read(std::vector<DiskChange>* changes);
  // Removes all records if they take much space. The next Read of every process then returns false.
  void Trim() const;

  Day ReadDay() const;
  void WriteDay(const Day& day) const;
  // The count at offset 28. It reads as 0 if it was written on another day.
  int ReadFailedShrinkCount() const;
  void WriteFailedShrinkCount(int count) const;

 private:
  explicit DiskJournal(std::string path);
  uint64_t Size() const;
  uint64_t Generation() const;

  const std::string path_;
  const uint64_t writer_;  // Random; marks the records of this object.
  const Descriptor file_;
  const Descriptor appending_;  // The same file with O_APPEND.
  bool sees_others_ = false;    // Locks show every process that has it open.
  uint64_t generation_ = 0;
  uint64_t offset_ = 0;  // Where the next record begins.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_JOURNAL_H_
