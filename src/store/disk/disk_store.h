// DiskStore: KV blocks in a directory, one file for each.
//
// There is no database. A file's content is checked when it is read, and a damaged file counts as a
// missing block. Several processes may use one directory. All write and evict, and each keeps the
// whole directory within its own limit. DiskStore runs the threads, and has a part for each job:
//
//   DiskQueue     the order of questions, loads and writes
//   DiskFiles     the names of the files, and reading and writing them
//   SharedIndex   which blocks there are, in step with the other processes
//   DiskSpace     the size limit, and eviction
//   WriteBudget   how much may be written in a day, and the pause after a failure
//   DiskDrops     deleting the blocks of dropped roots
//
// Thread: as BlockStore. Eight threads of low priority read and write blocks. One more, the keeper,
// lists the directory, and keeps it within its size limit. The last one, the watcher, never waits for
// the disk, so it can report a hang. Its probes and the renames of DropRoot have a thread each.
#ifndef KVASIR_STORE_DISK_DISK_STORE_H_
#define KVASIR_STORE_DISK_DISK_STORE_H_

#include <atomic>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/disk_calls.h"
#include "io/job_thread.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/disk/disk_drops.h"
#include "store/disk/disk_files.h"
#include "store/disk/disk_queue.h"
#include "store/disk/disk_space.h"
#include "store/disk/shared_index.h"
#include "store/disk/write_budget.h"
#include "store/root_owners.h"
#include "store/store_mailbox.h"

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
    std::shared_ptr<RootOwners> owners = std::make_shared<RootOwners>();
    uint32_t writes_a_day = WriteBudget::kUsualWritesADay;
    std::string model = {};  // For `kvasir list`. Empty: the roots get no name.
    // A clear that fails is repeated after a restart. A storage node leaves that to its servers.
    bool keeps_clears = false;
    // Set if the directory's disk is unmounted or hangs. Then Open makes no call to it, and the store
    // begins to work when the disk is back.
    std::optional<FolderDisk> absent_disk = {};
    // The store only carries out clears. It neither creates, lists nor limits the directory.
    bool only_erases = false;
    TimeUs long_hang_us = FolderDisk::kLongHangUs;  // Tests shorten it.
  };

  // Creates the directory. An error says why it cannot be used.
  static StatusOr<std::unique_ptr<DiskStore>> Open(Options options, BlockCodec codec);
  // The part of Open that needs no codec.
  static Status MakeDirectory(const Options& options);
  // Writes what was offered before.
  ~DiskStore() override;

  Kind kind() const override { return Kind::kDisk; }
  std::string address() const override { return options_.directory; }
  void Find(StoreFind find) override { mailbox_.Post(std::move(find)); }
  void Load(StoreLoad load) override;
  void Offer(StoreOffer offer) override { mailbox_.Post(std::move(offer)); }
  void Erase(StoreErase erase) override { mailbox_.Post(std::move(erase)); }
  void Poll(StoreReplies* replies) override { mailbox_.Poll(replies); }
  void DropRoot(const BlockHash& root) override;
  std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const override;
  std::vector<std::shared_ptr<const OwnerlessSearch>> SearchOwnerless() override;
  bool Recover() override;
  std::optional<uint64_t> spare_bytes() const override {
    return space_.BytesToHalf(written_today_.load());
  }
  StoreNumbers numbers() const override;
  std::string problem() const override;

  // Runs `question` on one of the threads that read files.
  void Ask(DiskQueue::Question question) { mailbox_.Post(std::move(question)); }
  // Sets the search's result from a listing that begins after this call.
  void Search(DiskQueue::Search search) { mailbox_.Post(std::move(search)); }
  // Drops the offers of a block, and waits for a write that has begun.
  void CancelWrites(const BlockHash& name);
  // As DropRoot, but it waits for the renames, and calls `on_step` after each.
  void DropRootNow(const BlockHash& root, const std::function<void()>& on_step);
  // These three take names as the codec gives them, and may wait for the file system.
  void Erase(const BlockHash& stored_root, const BlockHash& stored_name);
  bool Contains(const BlockHash& stored_root, const BlockHash& stored_name) const;
  std::vector<BlockHash> RootsOf(const BlockHash& stored_owner) const;

  const std::shared_ptr<RootOwners>& owners() const { return options_.owners; }
  // Writes the notes of a root that has owners and a folder here. Returns 0 or the errno.
  int NoteOwners(const BlockHash& root, const std::optional<BlockHash>& member = {}) const;

  // For a node that copies its blocks to others. The index is empty until was_read().
  const DiskFiles& files() const { return files_; }
  const SharedIndex& index() const { return index_; }
  TimeUs SteadyTimeOf(TimeUs stamp) const { return stamp - wall_minus_steady_us_.load(); }
  bool was_read() const;
  uint64_t max_bytes() const { return options_.max_bytes; }

  // Waits until the directory has been read, for tests and measurements.
  void WaitUntilRead();

 private:
  DiskStore(Options options, BlockCodec codec);

  void OrderDrop(const BlockHash& root);
  void CarryOutDrop(const BlockHash& root, const std::function<void()>& on_step);
  bool IsHidden(const BlockHash& root) const;
  void FollowOthers();
  void SetProblem(const std::string& reason);

  void Work();
  void Do(const StoreErase& erase);
  void Do(const StoreFind& find);
  static void Do(const DiskQueue::Question& question) { question(); }
  void Do(const DiskQueue::Searches& searches);
  void Do(const DiskQueue::BlockRead& job);
  void Do(const std::shared_ptr<DiskQueue::Writing>& writing);
  bool Holds(const DiskIndex::Entry& block, bool checks_file, std::vector<DiskChange>* changes);
  bool Read(const BlockHash& root, const StoreLoad::Block& block);
  bool MayWrite(uint64_t bytes);
  int Write(const StoreOffer& offer, const DiskIndex::Entry& entry);

  void WakeKeeper();
  void Keep();
  void TendBlocks(const DiskJournal* journal, uint32_t turn);
  void AllowWrites();
  bool WaitForNextTurn();
  std::shared_ptr<DiskJournal> OpenJournal();
  void ReadDirectory(bool alone);
  void WarnOfShrinking(bool is_shared);
  void Tidy();
  TimeUs StampOf(TimeUs steady_time);
  void ReportRoom(bool disk_has_room);
  void RememberToday(const DiskJournal& journal);

  TimeUs Watch();
  std::string HangProblem() const;

  const Options options_;
  const BlockCodec codec_;
  // Turns steady times into stamps. Stamps of neighbouring blocks differ by one microsecond, so two
  // clock readings for each block would put blocks in the wrong order.
  std::atomic<TimeUs> wall_minus_steady_us_;
  StoreMailbox<DiskQueue> mailbox_;
  DiskFiles files_;
  SharedIndex index_;
  DiskSpace space_;
  DiskDrops drops_;
  DiskCalls watched_calls_{options_.long_hang_us};  // Probes, and reads and writes of blocks.
  DiskCalls drop_calls_{kMarkPatienceUs};

  // Held from the end of a write until the index shows it, and taken before all other locks.
  Mutex write_end_mutex_;
  CondVar write_ended_;

  // Only the keeper uses these.
  DiskJournal::Day remembered_;  // What the lock file says.
  bool lacked_room_ = false;     // It has reported that as the problem.
  bool warned_of_shrinking_ = false;
  uint64_t tidied_evictions_ = 0;  // The count of evicted blocks at the last Tidy.
  TimeUs next_tidy_at_ = 0;

  bool warned_of_hang_ = false;  // Only the watcher uses it.
  std::atomic<bool> warned_of_quota_{false};
  std::atomic<bool> untidy_{true};  // Notes may have lost their folders.

  mutable Mutex mutex_;   // No other lock is taken while it is held.
  CondVar keeper_woken_;  // Also when the directory has been read.
  bool keeper_wanted_ KV_GUARDED_BY(mutex_) = false;
  bool was_read_ KV_GUARDED_BY(mutex_) = false;
  WriteBudget budget_ KV_GUARDED_BY(mutex_){options_.writes_a_day};
  std::atomic<uint64_t> written_today_{0};  // The budget's, for the engine thread.
  uint64_t offered_bytes_ KV_GUARDED_BY(mutex_) =
      0;  // The last block's. A node's codec has no size.
  // Why the last write has failed. Only a saved block ends that.
  std::string write_failure_ KV_GUARDED_BY(mutex_);
  bool has_room_again_ KV_GUARDED_BY(mutex_) = false;  // Since that failure.
  std::string problem_ KV_GUARDED_BY(mutex_);
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);

  std::vector<std::thread> threads_;  // The last members: they use all others.
  JobThread watcher_{[this] { return Watch(); }};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_STORE_H_
