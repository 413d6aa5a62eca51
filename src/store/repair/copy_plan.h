// Decides what a storage node should do with one KV block that it holds: copy it, keep it or delete
// it.
//
// The cluster's *map* lists its nodes, and gives each block an *order* of preference among them
// (store/placement.h). The *keepers* are the first nodes in that order that have the block or can
// take it; a node that would have to evict for it comes last. The *holders* are the nodes that have
// it now, and one of them, the *sender*, makes the missing copies. A *draining* node has left the
// map, and still hands its blocks over. A *surplus* copy is one that its holder may delete.
//
// Every holder decides alone. With the same facts, they choose the same keepers and sender.
// Invariant: a copy is surplus only if enough nodes earlier in the order have one. So two holders
//            with the same map never each delete their copy because the other has one.
// Thread:    a pure function. Design: docs/dev/REPAIR.md.
#ifndef KVASIR_STORE_REPAIR_COPY_PLAN_H_
#define KVASIR_STORE_REPAIR_COPY_PLAN_H_

#include <cstdint>
#include <span>
#include <vector>

namespace kvasir {

// What a node has answered about the block.
enum class CopyState : uint8_t {
  kHeld,
  kWriting,    // Held, but not on the node's disk yet.
  kHasRoom,    // Not held, and the node has free space.
  kMustEvict,  // Not held. The node could take it by evicting blocks that were used less recently.
  kFull,       // Not held, and the node is full of blocks that it would rather keep.
  kUnknown,    // The node has not answered. It may be a keeper, but is sent no copy.
};

// Nodes are identified by their indices in `states`.
struct CopyFacts {
  std::vector<CopyState> states;  // The map's nodes, and then the draining ones.
  std::vector<uint32_t> order;    // The map's nodes, the preferred one first.
  uint32_t self = 0;              // This node, which must be a holder.
  uint32_t copies = 1;            // How many nodes should keep the block.
  // The block does not say by which hash servers place it, so `order` is only a guess. Then the
  // holders are preferred as keepers, and none deletes it.
  bool is_place_unknown = false;
  // The zone of each of the map's nodes, or empty if they have none. The nodes of a zone may fail
  // together, so the keepers are spread over the zones.
  std::span<const uint32_t> zones = {};
};

struct CopyPlan {
  std::vector<uint32_t> targets;  // The nodes that should get a copy.
  bool is_sender = false;         // This node is the sender.
  bool settled = true;            // Every keeper is in the state kHeld.
  bool surplus = false;           // This node may delete its copy.
  bool lacks_copy = false;        // There are too few copies, and not just because nodes are kFull.
  uint32_t holder_count = 0;      // The holders among the map's nodes, without the draining ones.
};

CopyPlan PlanCopies(const CopyFacts& facts);

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_COPY_PLAN_H_
