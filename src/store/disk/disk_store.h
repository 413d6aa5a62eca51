// DiskStore: KV blocks in a directory, one file for each.
//
//   DIRECTORY/lock                  what was written today, and what other processes must know
//   DIRECTORY/<root>/<block>        names in hexadecimal, as BlockCodec gives them
//   DIRECTORY/<root>/writing-<...>  a file that is not complete yet
//   DIRECTORY/dropped-<...>         a folder that is being deleted
//
// There is no database. A file gets its final name when it is complete, and its content
// is checked when it is read. So complete files survive a crash of the process, and a damaged file
// counts as a missing block. A file's modification time is the block's stamp (disk_index.h).
//
// A new block is written over the file of an evicted one. That is twice as fast as deleting and
// creating files, and the file system need not find new space.
//
// Several processes may use one directory. All write and evict, and each keeps the whole directory
// within its own limit, because it follows the changes of the others (disk_journal.h).
// Thread: as BlockStore. Eight threads of low priority read and write blocks. One more, the keeper,
// lists the directory, and keeps it within its size limit.
#ifndef KVASIR_STORE_DISK_DISK_STORE_H_
#define KVASIR_STORE_DISK_DISK_STORE_H_

#include <atomic>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <thread>
#include <variant>
#include <vector>

#include "base/growing_pause.h"
#include "base/mutex.h"
#include "base/status.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/disk/disk_index.h"
#include "store/disk/disk_journal.h"

namespace kvasir {

class DiskStore final : public BlockStore {
 public:
  struct Options {
    std::string directory;
    // 0: a quarter of the free space, counting the directory's own blocks as free. So the directory
    // shrinks when other programs fill the disk.
    uint64_t max_bytes = 0;
    bool evict_by_uses = false;  // Else by time.
    // Called with a line when writing begins to fail, and when it works again. Any thread.
    std::function<void(const std::string& line)> log;
  };

  // Creates the directory. An error says why it cannot be used.
  static StatusOr<std::unique_ptr<DiskStore>> Open(Options options, BlockCodec codec);
  // The part of Open that needs no codec.
  static Status MakeDirectory(const Options& options);
  // Writes what was offered before.
  ~DiskStore() override;

  Kind kind() const override { return Kind::kDisk; }
  void Find(StoreFind find) override;
  void Load(StoreLoad load) override;
  void Offer(StoreOffer offer) override;
  void Poll(StoreReplies* replies) override;
  void DropRoot(const BlockHash& root) override;
  std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const override;
  StoreNumbers numbers() const override;
  std::string problem() const override;

  // These two take names as the codec gives them, and wait for the file system.
  void Erase(const BlockHash& stored_root, const BlockHash& stored_name);
  // The length that the block's header states; nullopt if there is no such block.
  std::optional<uint64_t> SealedBytes(const BlockHash& stored_root,
                                      const BlockHash& stored_name) const;

  // Waits until the directory has been read, for tests and measurements.
  void WaitUntilRead();

 private:
  // A load whose blocks several threads read. All but the blocks is guarded by queue_mutex_.
  struct Reading {
    StoreLoad load;
    BlockHash stored_root;
    size_t next = 0;  // Block to read next.
    size_t under_way = 0;
    size_t loaded = 0;  // All blocks before the first that failed; blocks.size(): none did.
  };
  struct BlockRead {
    std::shared_ptr<Reading> reading;
    size_t block = 0;
  };
  struct Writing {
    StoreOffer offer;
    bool dropped = false;  // DropRoot was called meanwhile. Guarded by queue_mutex_.
  };
  // A dropped root whose files are not all deleted yet.
  struct Drop {
    bool renamed = false;              // Until then nothing under the root is found or loaded.
    std::vector<std::string> folders;  // The new names of its folder.
    std::string error;                 // Why the last attempt has failed.
  };
  struct Stop {};
  using Job = std::variant<Stop, StoreFind, BlockRead, std::shared_ptr<Writing>>;

  DiskStore(Options options, BlockCodec codec);

  void Work();
  Job TakeJob();
  void Do(StoreFind find);
  void Do(const BlockRead& job);
  void Do(const std::shared_ptr<Writing>& writing);
  bool Holds(const DiskIndex::Entry& block, bool listed, std::vector<DiskChange>* changes);
  bool Read(const Reading& reading, StoreLoad::Block* block);
  int Write(const std::string& folder, const std::string& reused, const DiskIndex::Entry& entry,
            std::span<const std::byte> bytes);
  void NoteWritten(const DiskIndex::Entry& entry, int error);
  bool EndWriting(const std::shared_ptr<Writing>& writing);
  void SetProblem(const std::string& reason);

  std::shared_ptr<DiskJournal> journal() const KV_EXCLUDES(mutex_);
  void Apply(const DiskChange& change) KV_REQUIRES(mutex_);
  void Tell(std::span<const DiskChange> changes) KV_EXCLUDES(mutex_);
  void FollowOthers() KV_EXCLUDES(mutex_);
  std::vector<DiskChange> Evict(uint64_t room_bytes) KV_REQUIRES(mutex_);

  void Keep();
  bool OpenJournal();
  void RememberToday();
  void ReadDirectory();
  void FitToSpace();
  void RemoveDropped();
  void RenameFolder(const BlockHash& stored_root, Drop* drop) KV_REQUIRES(mutex_);
  bool IsHidden(const BlockHash& stored_root) const KV_EXCLUDES(mutex_);

  std::string FolderOf(const BlockHash& stored_root) const;
  std::string PathOf(const DiskIndex::Entry& block) const;

  const Options options_;
  const BlockCodec codec_;
  // Turns steady times into stamps. Stamps of neighbouring blocks differ by one microsecond, so two
  // clock readings for each block would put blocks in the wrong order.
  const TimeUs wall_minus_steady_us_;
  std::atomic<int> direct_flag_;  // O_DIRECT, or 0 where the file system refuses it.
  std::atomic<uint64_t> next_file_{1};
  // Only the keeper uses these three.
  DiskJournal::Day remembered_;  // What the lock file says.
  std::string logged_drop_failure_;
  bool lacked_room_ = false;  // It has reported that as the problem.

  Mutex follow_mutex_;  // Keeps the changes of other processes in order. Taken before mutex_.

  // Guards what callers and workers share. Held only briefly, because the engine thread must not
  // wait for a worker that was descheduled.
  Mutex queue_mutex_;
  CondVar work_came_;     // For the workers.
  CondVar keeper_woken_;  // Also when the directory has been read.
  bool stopping_ KV_GUARDED_BY(queue_mutex_) = false;
  bool was_read_ KV_GUARDED_BY(queue_mutex_) = false;
  std::vector<std::shared_ptr<Writing>> writings_ KV_GUARDED_BY(queue_mutex_);
  std::deque<StoreFind> finds_ KV_GUARDED_BY(queue_mutex_);
  std::deque<std::shared_ptr<Reading>> readings_ KV_GUARDED_BY(queue_mutex_);
  std::deque<StoreOffer> offers_ KV_GUARDED_BY(queue_mutex_);
  bool drop_came_ KV_GUARDED_BY(queue_mutex_) = false;
  StoreReplies replies_ KV_GUARDED_BY(queue_mutex_);

  mutable Mutex mutex_;
  std::shared_ptr<DiskJournal> journal_ KV_GUARDED_BY(mutex_);  // nullptr: nothing can be written.
  bool must_list_ KV_GUARDED_BY(mutex_) = true;                 // The index may be wrong.
  // While the directory is listed: the changes that the listing may miss.
  std::optional<std::vector<DiskChange>> meanwhile_ KV_GUARDED_BY(mutex_);
  DiskIndex index_ KV_GUARDED_BY(mutex_);
  uint64_t limit_bytes_ KV_GUARDED_BY(mutex_) = 0;
  TimeUs day_began_ KV_GUARDED_BY(mutex_) = 0;  // On the wall clock.
  uint64_t written_today_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t writing_bytes_ KV_GUARDED_BY(mutex_) = 0;  // In unfinished files.
  GrowingPause write_pause_ KV_GUARDED_BY(mutex_){1'000'000, 60'000'000};
  // By stored root. Folders that earlier processes have left are under the empty name.
  std::map<BlockHash, Drop> drops_ KV_GUARDED_BY(mutex_);
  bool disk_was_full_ KV_GUARDED_BY(mutex_) = false;  // At the last write.
  std::string problem_ KV_GUARDED_BY(mutex_);
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);

  std::vector<std::thread> threads_;  // The last members: they use all others.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_STORE_H_
