// QuotaLimit: the size that the file system's quota of bytes or files leaves for a DiskStore.
//
// Only a refused write shows that such a quota exists. The limit is then set a sixteenth below the
// cache's present size, and the caller evicts blocks down to it. After a pause, which grows with
// each refusal, the limit is lifted to probe for more room.
//
// A shrink counts as *failed* until a new file can be written. After a few failed shrinks, the
// limit is lowered no further: other files fill the quota, and more evictions would only empty the
// cache.
// Thread: a value; it reads no clock.
#ifndef KVASIR_STORE_DISK_QUOTA_LIMIT_H_
#define KVASIR_STORE_DISK_QUOTA_LIMIT_H_

#include <algorithm>
#include <cstdint>

#include "base/clock.h"
#include "base/growing_pause.h"

namespace kvasir {

class QuotaLimit {
 public:
  // The size to which the caller must shrink the cache; UINT64_MAX if there is no limit.
  uint64_t bytes() const { return bytes_; }

  // The quota has refused a block, while the cache has `used_bytes`. Lowers the limit by at least
  // that block, but leaves room for one. Returns false and changes nothing if evicting would not
  // help: the cache is smaller than the block, or too many shrinks have failed.
  bool NoteRefusal(uint64_t block_bytes, uint64_t used_bytes, TimeUs now) {
    if (block_bytes > used_bytes || failed_shrink_count_ >= kMaxFailedShrinkCount) return false;
    ++failed_shrink_count_;
    bytes_ = std::max(block_bytes, used_bytes - std::max(used_bytes / kStepDivisor, block_bytes));
    pause_.Begin(now);
    return true;
  }
  // The same for a stored response, or a file that records a clear. Unlike KV, these cannot be
  // computed again, so the cache shrinks more often for them.
  bool NoteRefusedRecord(uint64_t used_bytes, TimeUs now) {
    // The file's size is not known here, and a sixteenth of a small cache would free too little.
    constexpr uint64_t kMinStepBytes = 64 << 10;
    if (used_bytes == 0 || failed_shrink_count_ >= kMaxFailedShrinkCountForRecords) return false;
    ++failed_shrink_count_;
    bytes_ = used_bytes - std::min(used_bytes, std::max(used_bytes / kStepDivisor, kMinStepBytes));
    if (!pause_.Lasts(now)) pause_.Begin(now);
    return true;
  }
  int failed_shrink_count() const { return failed_shrink_count_; }
  // Takes over the count of another process, or of this one before its restart.
  void AdoptFailedShrinkCount(int count) {
    failed_shrink_count_ = std::max(failed_shrink_count_, count);
  }
  // A new file was written, so the quota has room. Overwriting the file of an evicted block does
  // not count, because that succeeds even above the quota.
  void NoteNewFile() { failed_shrink_count_ = 0; }
  // Removes the limit if the pause after the last refusal is over. Call it regularly.
  void LiftIfDue(TimeUs now) {
    if (!pause_.Lasts(now)) bytes_ = UINT64_MAX;
  }

 private:
  // More than one, because another program may take the room that the first shrink has freed.
  static constexpr int kMaxFailedShrinkCount = 2;
  static constexpr int kMaxFailedShrinkCountForRecords = 8;
  static constexpr uint64_t kStepDivisor = 16;  // A shrink frees this fraction of the cache.

  uint64_t bytes_ = UINT64_MAX;
  int failed_shrink_count_ = 0;  // Shrinks since the last new file.
  GrowingPause pause_{10'000'000, 600'000'000};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_QUOTA_LIMIT_H_
