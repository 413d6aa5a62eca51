// PendingDrops: the roots that a store on another machine must drop, until it has confirmed them.
//
// It decides which are swept when. Each client has a queue and an equal share of the sweeps that run
// at once, so that a large or stuck clear holds up no other client's. After one sweep of the whole
// root, later ones delete only the writes that may have followed it.
//
// With a folder, each order has a mark (store/mark_files.h) with the time of the clear. Its details
// are the keys that are left to delete. The marks of other processes bind this one until they are
// gone. It adopts them at its start, and later if no other process works on them: a second sweep
// could delete what was saved after the first. If several do have the order, the first to sweep leaves a
// receipt, and the others delete only late writes. A missing mark proves nothing: users delete caches.
// Thread: one, but any may call the const methods, which never wait for the disk.
#ifndef KVASIR_STORE_PENDING_DROPS_H_
#define KVASIR_STORE_PENDING_DROPS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "base/mutex.h"
#include "base/status.h"
#include "kv/block_hash.h"
#include "store/late_writes.h"
#include "store/mark_files.h"

namespace kvasir {

class PendingDrops {
 public:
  static constexpr size_t kMaxCount = 65536;

  struct Order {
    BlockHash root;
    BlockHash client;                     // Any name that the orders of one API key share.
    TimeUs at = 0;                        // When the client asked for it, in Unix time.
    std::optional<BlockHash> owner = {};  // The dropped root that has led to this one.
    uint64_t number = 0;                  // Tells it from a later order for the same root.
    // What its sweep deletes, and what may arrive after that sweep has begun.
    std::set<std::string> keys = {kAnyStoreKey};
    LateWrites::Expected late = {};
    TimeUs next_sweep_by = kNever;  // On the clock of Start.
    bool is_awaited = false;        // Its sweep begins while the reply to the clear still waits.

    bool is_whole() const { return keys.contains(kAnyStoreKey); }
    bool is_final() const { return late.keys.empty(); }
  };

  // `folders`, `address` and `endpoint` are as for MarkFiles. Other processes leave no order to one
  // that `is_read_only`.
  PendingDrops(const MarkFolders& folders, std::string_view address, std::string_view endpoint = "",
               bool is_read_only = false);

  // kResourceExhausted: there are kMaxCount orders, and this one is not kept. Other errors: it is
  // kept, but has no mark until Tend can write one.
  Status Add(const Order& order);
  // The orders whose sweeps are to begin now. Each must be passed to End. `now` is on any steady clock.
  std::vector<Order> Start(TimeUs now);
  // Removes the order if its sweep has worked and was final, unless its root was added again since.
  // Otherwise the sweep is repeated after a pause.
  void End(const Order& order, bool has_worked, TimeUs now);
  // A write under the root has ended. If the root has an order, its next sweep deletes that key.
  void NoteWrite(const BlockHash& root, const std::string& key);
  // When Start has something to return, unless an order is added or ends.
  TimeUs NextDue() const;
  // Lets `count` times as many sweeps run at once, for a store that does them together.
  void SetSweepsInBatch(size_t count);

  // Writes the marks that are missing, and follows those of other processes.
  void Tend(TimeUs now);
  // Looks at once whether another process has made or removed the root's mark.
  void Refresh(const BlockHash& root);

  // Whether the root has an order here, or a mark of another process.
  bool Contains(const BlockHash& root) const;
  bool ContainsRootOf(const BlockHash& owner) const;
  // Whether the root has been swept, and waits for a write that was lost.
  bool AwaitsLostWrite(const BlockHash& root) const;
  bool lacks_marks() const;
  size_t count() const;
  size_t running_count() const;
  // When the roots were dropped that other stores had not confirmed at the start. Only the folder of
  // KV counts, because unrelated servers share the state folder.
  const std::map<BlockHash, TimeUs>& of_others() const { return of_others_; }

 private:
  struct Entry {
    Order order;
    std::optional<TimeUs> due_at = 0;        // nullopt: its sweep runs.
    GrowingPause pause{50'000, 60'000'000};  // Between sweeps that are not final.
    std::set<BlockHash> owners = {};         // The owners whose clears wait for this root.
    bool is_adopted = false;                 // It ends when its mark is gone.
    bool was_swept = false;                  // As a whole, by any process.
  };
  struct Queue {
    std::set<std::pair<TimeUs, BlockHash>> waiting;  // Entry::due_at and the root.
    size_t running_count = 0;
    GrowingPause pause{100'000, 4'000'000};  // After a failure.
  };

  // Makes a call to the disk, which may hang, without the lock. Other threads change nothing.
  template <typename Call>
  auto Unlocked(const Call& call) KV_REQUIRES(mutex_) {
    mutex_.Unlock();
    auto result = call();
    mutex_.Lock();
    return result;
  }
  void SetClaim(bool claims) KV_REQUIRES(mutex_);
  bool IsClaimedByOthers() KV_REQUIRES(mutex_);
  std::optional<MarkFiles::Mark> Get(const MarkFiles& files, const BlockHash& root)
      KV_REQUIRES(mutex_);
  void Remove(const MarkFiles& files, const BlockHash& root, TimeUs time) KV_REQUIRES(mutex_);

  Entry& Keep(const Order& order) KV_REQUIRES(mutex_);
  void Adopt(const BlockHash& root) KV_REQUIRES(mutex_);
  void AdoptUnclaimed(TimeUs now) KV_REQUIRES(mutex_);
  bool FollowMark(Entry& entry) KV_REQUIRES(mutex_);
  void FollowReceipt(Entry& entry) KV_REQUIRES(mutex_);
  Status WriteMark(Entry& entry) KV_REQUIRES(mutex_);
  void Erase(BlockHash root) KV_REQUIRES(mutex_);
  TimeUs DueAt(const Queue& queue) const KV_REQUIRES(mutex_);

  MarkFiles files_;
  const MarkFiles receipts_;          // Each has the time of the clear that it answers.
  const MarkFiles::Details network_;  // The details of receipts that apply to this process.
  const bool is_read_only_;
  std::map<BlockHash, TimeUs> of_others_;

  mutable Mutex mutex_;
  std::map<BlockHash, Entry> entries_ KV_GUARDED_BY(mutex_);  // By root.
  std::map<BlockHash, Queue> queues_ KV_GUARDED_BY(mutex_);   // By client.
  BlockHash last_client_ KV_GUARDED_BY(mutex_);               // Its sweep has begun last.
  std::set<BlockHash> unmarked_ KV_GUARDED_BY(mutex_);  // Entries whose marks could not be written.
  // Roots that have a mark but no entry.
  std::set<BlockHash> watched_ KV_GUARDED_BY(mutex_);
  // The receipts that go once no other process has orders.
  std::map<BlockHash, TimeUs> left_receipts_ KV_GUARDED_BY(mutex_);
  TimeUs adopt_at_ KV_GUARDED_BY(mutex_) = 0;
  size_t sweeps_in_batch_ KV_GUARDED_BY(mutex_) = 1;
  size_t running_count_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t last_number_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_PENDING_DROPS_H_
