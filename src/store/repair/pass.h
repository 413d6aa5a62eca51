// Pass: the state of one repair pass of a storage node (docs/dev/REPAIR.md).
//
// In a pass, the node goes once through its KV blocks, asks the other nodes which of them they
// hold, and sends the missing copies. PlanCopies (copy_plan.h) decides which nodes should keep a
// block, and which one is its sender. Only a later pass sees that the copies have reached the other
// nodes' disks.
//
// The *map* lists the cluster's nodes. A *draining* node has left it, and still hands its blocks
// over.
// Thread: that of the node's Mover.
#ifndef KVASIR_STORE_REPAIR_PASS_H_
#define KVASIR_STORE_REPAIR_PASS_H_

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "store/node/node_storage.h"
#include "store/placement.h"
#include "store/redis/resp_peer.h"
#include "store/repair/copy_plan.h"

namespace kvasir {

// Counts of this node's blocks.
struct PassCounts {
  uint64_t unsettled = 0;  // A node that should keep the block lacks it or is still writing it.
  // The block has too few copies. Only its sender counts it, so that the nodes' numbers add up.
  uint64_t lacking = 0;
  uint64_t stranded = 0;  // Only draining nodes are known to have the block.
  uint64_t surplus = 0;   // Enough other nodes have the block, so this one may delete it.

  void Add(const CopyPlan& plan) {
    unsettled += plan.settled ? 0 : 1;
    lacking += plan.lacks_copy && plan.is_sender ? 1 : 0;
    stranded += plan.holder_count == 0 ? 1 : 0;
    surplus += plan.surplus ? 1 : 0;
  }
};

struct Pass {
  enum class Mode : uint8_t {
    kCount,   // Only counts.
    kSend,    // Sends the blocks whose sender this node is.
    kInsist,  // Also sends those of other senders, after passes that made no progress.
    kTrim,    // As kSend, and deletes surplus copies.
  };
  struct Node {
    std::string address;
    RespPeer* peer = nullptr;  // nullptr for this node, and for one that has failed.
  };

  NodeStorage& server;  // This node's blocks.
  const StoreMap& map;
  // The pass calls it between batches of blocks. It sleeps for `pause`, which may be 0, and returns
  // false if the pass must break off. It must be set.
  std::function<bool(TimeUs pause)> proceed = {};
  Mode mode = Mode::kCount;
  std::vector<Node> nodes = {};  // The map's nodes, and then the draining ones.
  uint32_t self = 0;             // This node's index in `nodes`.
  Placement placement = Placement(map.partitioner, map.nodes);

  // The results so far.
  PassCounts blocks = {};
  uint64_t unvisited_blocks = 0;  // The blocks that the pass has not reached yet.
  uint64_t sent_bytes = 0;
  std::string problem = {};  // The last node that has failed, and why; empty if none has.

  // Whether this node is draining. Such nodes follow those of the map in `nodes`.
  bool drains() const { return self >= map.nodes.size(); }
  // Whether this node sends the block to the plan's targets in this pass.
  bool Sends(const CopyPlan& plan) const {
    return mode == Mode::kInsist || (mode != Mode::kCount && plan.is_sender);
  }
  // The facts for a block before the other nodes were asked, so their states are kUnknown. `place`
  // is the hash by which the block is assigned to nodes, or a guess if `is_place_unknown`.
  CopyFacts FactsOf(const BlockHash& place, bool is_place_unknown) const {
    constexpr uint32_t kAllNodes = UINT32_MAX;
    CopyFacts facts = {std::vector(nodes.size(), CopyState::kUnknown),
                       placement.Owners(place, kAllNodes),
                       self,
                       map.copies,
                       is_place_unknown,
                       placement.zones()};
    facts.states[self] = CopyState::kHeld;
    return facts;
  }
  // Leaves the node out for the rest of the pass.
  void Fail(size_t node, const std::string& reason) {
    nodes[node].peer = nullptr;
    problem = nodes[node].address + ": " + reason;
  }
};

// Makes the pass, beginning with the most recently used blocks, and fills in its results. They are
// incomplete if `proceed` has returned false.
void PassOverBlocks(Pass& pass);

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_PASS_H_
