// CatchUp: decides when a storage node that was absent from its cluster may serve its old blocks
// again.
//
// The cluster's *map* lists its nodes, and each version of it has a number, the *epoch*. A node is
// *in force* while the map gives it data. A *tombstone* records an erasure. It is *confirmed*
// when the client is told of its success, which happens once all nodes in force have it.
//
// So a node that stays in force has every confirmed tombstone, and is called *current*. A node that
// was absent is *behind*: it may have blocks that were erased meanwhile, so it withholds its older
// ones. It has caught up once it has fetched the tombstones of one current node, or of all nodes
// that may have any. It waits at most kAwaitNodeUs for them. See "Absent nodes" in
// docs/dev/REPAIR.md.
// Thread: one. There is no I/O here, and times are Unix times.
#ifndef KVASIR_STORE_REPAIR_CATCH_UP_H_
#define KVASIR_STORE_REPAIR_CATCH_UP_H_

#include <optional>
#include <set>
#include <string>
#include <utility>

#include "store/node/node_blocks.h"
#include "store/placement.h"

namespace kvasir {

class CatchUp {
 public:
  // The result of asking each peer once for its tombstones. A peer counts only if it has sent them
  // all, and follows the same map or a later one.
  struct Round {
    // The last epoch in which one of the peers that count was current; 0 if there is none.
    uint64_t last_current_epoch = 0;
    bool has_all_peers = true;  // Every peer counts.
    // The addresses of nodes that have left in an orderly way, and handed their tombstones over.
    std::set<std::string> drained;
  };

  // A node starts as behind. `address` is its own, as in the map. `last_current_epoch` is the last
  // epoch in which it was current before this start; 0 if there is none.
  CatchUp(std::string address, uint64_t last_current_epoch, TimeUs now)
      : address_(std::move(address)),
        standing_{.last_current_epoch = last_current_epoch, .withholds_before = now} {}

  // Call it with each new map. The node falls behind if the map shows that it is or was absent.
  void NoteMap(const StoreMap& map, TimeUs now);
  // Ends being behind if the round has brought enough tombstones, or the wait is over.
  // REQUIRES: is_behind(); `map` is that of the last NoteMap.
  void NoteRound(const StoreMap& map, const Round& round, TimeUs now);

  // Which blocks the node must withhold, and its epochs, for NodeBlocks::set_standing.
  const NodeStanding& standing() const { return standing_; }
  bool is_behind() const { return standing_.withholds_before != 0; }

 private:
  const std::string address_;
  NodeStanding standing_;
  bool is_in_force_ = false;
  bool is_listed_ = false;  // In force, or still handing its data over before it leaves.
  // The epoch in which the node last came into force; 0 if the map does not say, and nullopt until
  // a map has listed it.
  std::optional<uint64_t> first_epoch_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_CATCH_UP_H_
