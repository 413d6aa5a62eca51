// PendingDrops: the roots that a store on another machine must drop, until it has confirmed them.
//
// It decides which are swept when. Each client has a queue and an equal share of the sweeps that run
// at once, so that a large or stuck clear holds up no other client's. With a directory, the orders
// survive a restart of this process, as marks (store/mark_files.h) with the time of the clear.
// Thread: any.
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
    LateWrites::State writes = LateWrites::State::kNone;  // When its last sweep began.
    TimeUs next_sweep_by = kNever;                        // On the clock of Start.

    bool is_final() const { return writes == LateWrites::State::kNone; }
  };

  // Reads the orders that earlier processes have left. `directory` may be empty.
  PendingDrops(const std::string& directory, std::string_view address);

  // kResourceExhausted: there are kMaxCount orders, and this one is not kept. Other errors: it is
  // kept, but not in a file.
  Status Add(Order order);
  // The orders whose sweeps are to begin now. Each must be passed to End. `now` is on any steady clock.
  std::vector<Order> Start(TimeUs now);
  // Removes the order if its sweep has worked and was final, unless its root was added again since.
  // Otherwise the sweep is repeated after a pause.
  void End(const Order& order, bool has_worked, TimeUs now);
  // When Start has something to return, unless an order is added or ends.
  TimeUs NextDue() const;

  bool Contains(const BlockHash& root) const;
  bool ContainsRootOf(const BlockHash& owner) const;
  // Whether the root has been swept, and waits for a write that was lost.
  bool AwaitsLostWrite(const BlockHash& root) const;
  size_t count() const;
  size_t running_count() const;
  // When the roots were dropped that other stores had not confirmed at the start.
  const std::map<BlockHash, TimeUs>& of_others() const { return of_others_; }

 private:
  struct Entry {
    Order order;
    std::optional<TimeUs> due_at = 0;        // nullopt: its sweep runs.
    GrowingPause pause{50'000, 60'000'000};  // Between sweeps that are not final.
    std::set<BlockHash> owners = {};         // The owners whose clears wait for this root.
  };
  struct Queue {
    std::set<std::pair<TimeUs, BlockHash>> waiting;  // Entry::due_at and the root.
    size_t running_count = 0;
    GrowingPause pause{100'000, 4'000'000};  // After a failure.
  };

  void Keep(Order order) KV_REQUIRES(mutex_);
  TimeUs DueAt(const Queue& queue) const KV_REQUIRES(mutex_);

  const MarkFiles files_;
  std::map<BlockHash, TimeUs> of_others_;

  mutable Mutex mutex_;
  std::map<BlockHash, Entry> entries_ KV_GUARDED_BY(mutex_);  // By root.
  std::map<BlockHash, Queue> queues_ KV_GUARDED_BY(mutex_);   // By client.
  BlockHash last_client_ KV_GUARDED_BY(mutex_);               // Its sweep has begun last.
  size_t running_count_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t last_number_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_PENDING_DROPS_H_
