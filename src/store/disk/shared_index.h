// SharedIndex: the index of the KV blocks in a directory (DiskIndex) that other processes change
// too.
//
// Each process applies its own changes and tells them to the others through a log file, the journal
// (disk_journal.h). If changes were lost, the directory must be listed again. Changes go on while it
// is listed, and are applied to the listing before that replaces the index.
//
// A block's *name* is its hash, its *root* is the hash that groups one client's blocks, and its
// *stamp* is the time of its last use.
// Thread: any. Only TellOthers and FollowOthers wait for the file system.
#ifndef KVASIR_STORE_DISK_SHARED_INDEX_H_
#define KVASIR_STORE_DISK_SHARED_INDEX_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "store/disk/disk_index.h"
#include "store/disk/disk_journal.h"

namespace kvasir {

class SharedIndex {
 public:
  // With `evict_by_uses`, the least frequently used block is evicted first, else the least recently
  // used.
  explicit SharedIndex(bool evict_by_uses) : index_(evict_by_uses) {}

  uint64_t bytes() const;
  uint64_t blocks() const;
  bool Contains(const BlockHash& name) const;
  std::optional<BlockHash> RootOf(const BlockHash& name) const;
  bool HasRoot(const BlockHash& root) const;
  // Other threads go on meanwhile, so blocks that they add or erase may or may not be listed.
  std::vector<DiskIndex::Entry> List() const;
  TimeUs victim_stamp() const;  // The stamp of the block that is evicted next; 0 if there is none.

  struct Use {
    std::optional<TimeUs> before;  // The block's previous stamp; nullopt if the index lacks it.
    bool listed = false;           // The index is complete: no listing is due or running.
  };
  // Counts a use of a block, only in the index of this process.
  Use NoteUse(const BlockHash& name, TimeUs stamp);
  // Changes the index of this process. TellOthers does so for the other processes.
  void Apply(const DiskChange& change);
  // Takes the least valuable blocks out of the index, until `room_bytes` more fit within
  // `limit_bytes` or the index is empty. The caller must pass the returned changes to TellOthers,
  // and delete the files.
  std::vector<DiskChange> Evict(uint64_t room_bytes, uint64_t limit_bytes);
  // An erased root's blocks vanish at once, but their entries stay in memory until this call frees
  // them. Other threads go on meanwhile.
  void FreeErased();

  // nullptr before SetJournal, and if the directory cannot be written. TellOthers and FollowOthers
  // then do nothing.
  std::shared_ptr<DiskJournal> journal() const;
  // A new journal makes a listing due, because its earlier records are not read.
  void SetJournal(std::shared_ptr<DiskJournal> opened);
  void TellOthers(std::span<const DiskChange> changes) const;
  // Applies the changes that other processes have made since the last call. Returns the bytes of
  // the blocks that they have written, for the daily write limit (write_budget.h).
  uint64_t FollowOthers();

  // Whether the index may lack changes, so that the directory must be listed.
  bool must_list() const;
  // One thread calls BeginListing, lists the directory into a new DiskIndex, and passes that to
  // EndListing.
  void BeginListing();
  void EndListing(DiskIndex listed);

 private:
  void ApplyLocked(const DiskChange& change) KV_REQUIRES(mutex_);

  Mutex follow_mutex_;  // Keeps the changes of other processes in order. Taken before mutex_.
  mutable Mutex mutex_;
  DiskIndex index_ KV_GUARDED_BY(mutex_);
  std::shared_ptr<DiskJournal> journal_ KV_GUARDED_BY(mutex_);
  bool must_list_ KV_GUARDED_BY(mutex_) = true;
  bool listing_ KV_GUARDED_BY(mutex_) = false;
  // The listing may miss these.
  std::vector<DiskChange> changes_while_listing_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_SHARED_INDEX_H_
