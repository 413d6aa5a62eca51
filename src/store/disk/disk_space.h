// DiskSpace: keeps the directory of a DiskStore within its size limit, by evicting blocks.
//
// The limit follows the disk's free space. It is *lowered* for a while when the file system's quota
// refuses a write (quota_limit.h). Files that are being written count towards it, and the texts of
// libraries count towards a configured one.
//
// To write a block, read lowering_count(), call Reserve, and write the file. If that fails, ask
// YieldToQuota whether to write again. Call Release in any case.
// Thread: any.
#ifndef KVASIR_STORE_DISK_DISK_SPACE_H_
#define KVASIR_STORE_DISK_DISK_SPACE_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <vector>

#include "base/mutex.h"
#include "io/folder_size.h"
#include "io/kept_files.h"
#include "store/disk/disk_files.h"
#include "store/disk/quota_limit.h"
#include "store/disk/shared_index.h"
#include "store/quota_room.h"

namespace kvasir {

class DiskSpace {
 public:
  // Libraries may fill this share of a configured limit with their texts.
  static constexpr uint64_t MaxTextBytes(uint64_t max_bytes) { return max_bytes / 2; }

  // `max_bytes` is the configured limit. With 0, the limit is a quarter of the space that is free
  // or used by this cache. The references must outlive it.
  DiskSpace(uint64_t max_bytes, const DiskFiles& files, SharedIndex& index)
      : max_bytes_(max_bytes), files_(files), index_(index) {}

  uint64_t limit_bytes() const;  // 0 until the first Measure.
  // The limit, or less while it is lowered.
  uint64_t usable_bytes() const;
  // Returns how many more bytes of KV batch jobs may save. They may fill the cache to half its
  // usable bytes, or write that much in a day, whichever leaves more. `written_bytes` is the amount
  // written today. It takes no lock, and uses the sizes from the last Release or Measure.
  uint64_t BytesToHalf(uint64_t written_bytes) const;
  uint64_t evicted_blocks() const;
  // How often a full quota has lowered the limit.
  uint64_t lowering_count() const { return lowering_count_.load(); }

  // Sets the limit from the free space, and ends a lowering whose time is over. It evicts nothing,
  // so call EvictToLimit afterwards. Returns whether the disk has room for more files. Call it
  // regularly.
  bool Measure();
  void EvictToLimit();

  // Counts a block towards the limit, and evicts others to make room. It deletes their files,
  // except that of the returned block, which the caller must reuse (DiskFiles::Write) or remove.
  // nullopt is no failure: no block was evicted.
  std::optional<DiskIndex::Entry> Reserve(const DiskIndex::Entry& block);
  // Ends the block's reservation. If it was `written`, it enters the index.
  void Release(const DiskIndex::Entry& block, bool written);

  // The write of a reserved block has failed with the errno `error`. If a quota is the cause, evicts
  // blocks. Returns whether to write again. `lowerings` is lowering_count() from before the write.
  bool YieldToQuota(const DiskIndex::Entry& block, int error, uint64_t lowerings);
  // Call it when a write has created a file, and not reused one. That shows that the quota has
  // room.
  void NoteNewFile();

 private:
  void NoteFill() KV_REQUIRES(mutex_);  // Updates `half_bytes_` and `filled_bytes_`.
  // The quota has refused a file that is not KV (store/quota_room.h). False if it evicts no more.
  bool YieldToRecord();
  // Evicts if `note_refusal` lowers the limit.
  bool Lower(const std::function<bool(QuotaLimit&)>& note_refusal) KV_REQUIRES(lowering_mutex_);
  std::vector<DiskChange> Evict(uint64_t room_bytes) KV_REQUIRES(mutex_);
  void RemoveFiles(std::span<const DiskChange> evicted) const;

  const uint64_t max_bytes_;
  const DiskFiles& files_;
  SharedIndex& index_;
  FolderSize texts_{files_.directory() + "/" + kept_files::kPromptsFolder};

  Mutex lowering_mutex_;  // Held until the evicted files are gone. Taken before mutex_.
  std::atomic<uint64_t> lowering_count_{0};
  std::atomic<uint64_t> half_bytes_{0};  // This and the next are copies for BytesToHalf.
  std::atomic<uint64_t> filled_bytes_{0};

  mutable Mutex mutex_;  // Taken before the index's.
  uint64_t limit_bytes_ KV_GUARDED_BY(mutex_) = 0;
  // An upper bound for the limit if `max_bytes_` is 0. The first Measure sets it.
  uint64_t max_default_bytes_ KV_GUARDED_BY(mutex_) = 0;
  QuotaLimit quota_ KV_GUARDED_BY(mutex_);
  uint64_t reserved_bytes_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t evicted_blocks_ KV_GUARDED_BY(mutex_) = 0;

  // The last member: other threads call through it.
  const QuotaRoom room_{
      {files_.directory(), [this] { return YieldToRecord(); }, [this] { NoteNewFile(); }}};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_SPACE_H_
