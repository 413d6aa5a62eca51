// PendingDrops: the deletions of KV that a remote store has not confirmed yet, and when to try
// each.
//
//   root   the hash that groups the KV blocks of one client, model and salt
//   order  the request to *drop* a root, which is to delete its blocks; a client's clear makes
//          several
//   sweep  one attempt to carry out an order
//   mark   a marker file that keeps an order across a restart (store/mark_files.h)
//
// Each client has a queue and an equal share of the sweeps that run at once, so that a large or
// stuck clear holds up no other client's. The first sweep deletes the whole root. Later sweeps
// delete only the keys of writes that were under way, and may have arrived after it
// (store/late_writes.h).
//
// A mark has the time of the clear, and lists the keys that are left to delete. Processes that
// share the marks' folders work together:
//
// - A root counts as pending here for as long as another process has a mark for it.
// - This process *adopts* such an order, and so sweeps it itself, at its start or if no other
//   process works on the marks. It waits for that because a second sweep could delete newly saved
//   KV.
// - If several processes do have the order, the first to sweep leaves another file, the *receipt*.
//   The others then delete only the late writes.
// - An order that was added here goes on even if its mark vanishes, because users delete cache
//   folders.
//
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
    BlockHash root;  // From BlockCodec::StoredRoot. It may be an owner.
    // Any hash that the orders of one API key share. It is all zeros in an adopted order.
    BlockHash client;
    TimeUs at = 0;  // When the client asked for it, in Unix time.
    // An owner stands for several roots (store/root_owners.h). If the sweep of an owner has found
    // this root and added this order, this is that owner.
    std::optional<BlockHash> owner = {};
    // A serial number, which tells it from a later order for the same root. Add sets it.
    uint64_t number = 0;
    // The store's keys that its sweep deletes.
    std::set<std::string> keys = {kAnyStoreKey};
    // The caller of Start sets these two before End: the writes that may arrive after the sweep has
    // begun, and the latest time for the next sweep, on the clock of Start. As Start returns it,
    // `late.lost_until` is that of the last sweep that has worked.
    LateWrites::Expected late = {};
    TimeUs next_sweep_by = kNever;
    // Start sets it if the sweep begins while the reply to the clear still waits.
    bool is_awaited = false;

    // Whether its sweep deletes the whole root.
    bool is_whole() const { return keys.contains(kAnyStoreKey); }
    // Whether no write can follow its sweep, so that no further sweep is needed.
    bool is_final() const { return late.keys.empty(); }
  };

  // `folders`, `address` and `endpoint` say where the marks lie and which store they are for, as in
  // MarkFiles. A process that `is_read_only` cannot delete, so other processes adopt its orders.
  PendingDrops(const MarkFolders& folders, std::string_view address, std::string_view endpoint = "",
               bool is_read_only = false);

  // Keeps an order, and writes its mark. If the root has an order already, the two become one.
  // kResourceExhausted: there are kMaxCount orders, and this one is not kept. Other errors: it is
  // kept, but has no mark until Tend can write one.
  Status Add(const Order& order);
  // Returns the orders whose sweeps are to begin now. Each must be passed to End. `now` is on a
  // steady clock, the same as in End, Tend and NextDue.
  std::vector<Order> Start(TimeUs now);
  // Removes the order if its sweep has worked and was final, unless its root was added again since.
  // Otherwise the sweep is repeated after a pause.
  void End(const Order& order, bool has_worked, TimeUs now);
  // A write under the root has ended. If the root has an order, its next sweep deletes that key.
  void NoteWrite(const BlockHash& root, const std::string& key);
  // The time at which Start has something to return, which may be in the past. It is kNever if that
  // takes a call of Add, End or Tend first.
  TimeUs NextDue() const;
  // Lets `count` times as many sweeps run at once, for a store that does them together.
  void SetSweepsInBatch(size_t count);

  // Call it regularly. Writes the marks that are missing, and notices those of other processes.
  void Tend(TimeUs now);
  // Looks at once whether another process has made or removed the root's mark.
  void Refresh(const BlockHash& root);

  // Whether the root has an order here, or a mark of another process.
  bool Contains(const BlockHash& root) const;
  // Whether a root that the owner's sweep has found still has an order here.
  bool ContainsRootOf(const BlockHash& owner) const;
  // Whether the root has been swept, but a write that got no answer may still arrive.
  bool AwaitsLostWrite(const BlockHash& root) const;
  bool lacks_marks() const;      // The mark of an order could not be written.
  size_t count() const;          // The roots for which Contains is true.
  size_t running_count() const;  // The sweeps between Start and End.
  // The roots that had marks for other stores when this object was created, with the times of their
  // clears. Only MarkFolders::kv counts, because unrelated servers share the state folder.
  const std::map<BlockHash, TimeUs>& clears_of_other_stores() const {
    return clears_of_other_stores_;
  }

 private:
  struct Entry {
    Order order;
    std::optional<TimeUs> due_at = 0;  // When its next sweep may begin; nullopt: one is running.
    GrowingPause pause{50'000, 60'000'000};  // Between sweeps that are not final.
    std::set<BlockHash> owners = {};         // The owners whose clears wait for this root.
    bool is_adopted = false;  // It was taken from a mark, and ends when that is gone.
    bool was_swept = false;   // As a whole, by any process.
  };
  // One client's orders.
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
  // These four call the methods of MarkFiles with the same names, without the lock.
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
  const MarkFiles receipts_;  // Each has the time of the clear that it answers.
  // For a store at a loopback address, names this machine and container, since the address means
  // another store elsewhere. Otherwise empty. A receipt counts only if it has these details.
  const MarkFiles::Details receipt_details_;
  const bool is_read_only_;
  std::map<BlockHash, TimeUs> clears_of_other_stores_;

  mutable Mutex mutex_;
  std::map<BlockHash, Entry> entries_ KV_GUARDED_BY(mutex_);  // By root.
  std::map<BlockHash, Queue> queues_ KV_GUARDED_BY(mutex_);   // By client.
  BlockHash last_client_ KV_GUARDED_BY(mutex_);         // Had the last turn in the round robin.
  std::set<BlockHash> unmarked_ KV_GUARDED_BY(mutex_);  // Entries whose marks could not be written.
  // Roots with a mark of another process that was not adopted.
  std::set<BlockHash> marked_by_others_ KV_GUARDED_BY(mutex_);
  // The times of the receipts on the disk, by root. They are deleted once no other process has
  // orders.
  std::map<BlockHash, TimeUs> left_receipts_ KV_GUARDED_BY(mutex_);
  TimeUs adopt_at_ KV_GUARDED_BY(mutex_) = 0;
  size_t sweeps_in_batch_ KV_GUARDED_BY(mutex_) = 1;
  size_t running_count_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t last_number_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_PENDING_DROPS_H_
