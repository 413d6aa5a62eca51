// WriteBudget: decides whether a DiskStore may write a block now.
//
// To limit the wear of an SSD, all processes together write at most `writes_a_day` times the
// directory's size limit in 24 hours, as in a drive's rating of "drive writes per day". After a
// write has failed, none is tried for a growing pause.
// Thread: a value; it reads no clock.
#ifndef KVASIR_STORE_DISK_WRITE_BUDGET_H_
#define KVASIR_STORE_DISK_WRITE_BUDGET_H_

#include <cstdint>
#include <string>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "store/disk/disk_journal.h"

namespace kvasir {

class WriteBudget {
 public:
  static constexpr uint32_t kUsualWritesADay = 10;

  // With 0, there is no daily limit.
  explicit WriteBudget(uint32_t writes_a_day = kUsualWritesADay) : writes_a_day_(writes_a_day) {}

  // Why a block of `bytes` exceeds the size limit `limit_bytes` or today's budget; empty if it
  // fits.
  std::string WhyNoRoom(uint64_t bytes, uint64_t limit_bytes) const;
  // Whether the block fits, and no pause lasts. Here and in NoteWrite, `now` is on the steady
  // clock.
  bool Allows(uint64_t bytes, uint64_t limit_bytes, TimeUs now) const {
    return !pause_.Lasts(now) && WhyNoRoom(bytes, limit_bytes).empty();
  }

  // A write of this process has ended with the errno `error`, or 0.
  void NoteWrite(uint64_t bytes, int error, TimeUs now);
  void NoteWritesOfOthers(uint64_t bytes) { today_.written_bytes += bytes; }
  // Call it when the disk has free space. If the last write has failed on a full disk, it ends the
  // pause and returns true.
  bool NoteFreeSpace();

  uint64_t written_bytes() const { return today_.written_bytes; }  // Today, by all processes.
  // Continues with the count that an earlier process has saved in the directory's journal, if any.
  void Resume(const DiskJournal::Day& day);
  // Returns the present day's count, after beginning a new day if 24 hours have passed. `wall_now`
  // is Unix time. No other method renews the budget, so call it regularly.
  DiskJournal::Day Today(TimeUs wall_now);

 private:
  uint32_t writes_a_day_;
  DiskJournal::Day today_;
  GrowingPause pause_{1'000'000, 60'000'000};
  bool disk_was_full_ = false;  // At the last write.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_WRITE_BUDGET_H_
