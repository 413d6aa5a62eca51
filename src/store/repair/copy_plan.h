// What a node should do with one block that it holds (docs/dev/REPAIR.md).
//
// Every holder decides alone. With the same map and answers they choose the same keepers and sender.
// Invariant: a copy is surplus only if enough nodes *earlier* in the order have one. So holders that
//            follow one map never delete in reliance on each other, whatever else they disagree on.
// Thread:    a pure function.
#ifndef KVASIR_STORE_REPAIR_COPY_PLAN_H_
#define KVASIR_STORE_REPAIR_COPY_PLAN_H_

#include <cstdint>
#include <span>
#include <vector>

namespace kvasir {

enum class CopyState : uint8_t {
  kHeld,
  kWriting,  // Held, but not on the node's disk yet.
  kRoom,     // Not held, like the next two.
  kCrowded,  // It would displace blocks that were used less recently.
  kFull,
  kUnknown,  // The node has not answered.
};

struct CopyFacts {
  std::vector<CopyState> states;  // The map's nodes, and then the draining ones.
  std::vector<uint32_t> order;    // The map's nodes, from Placement::Owners.
  uint32_t self = 0;
  uint32_t copies = 1;
  bool stays = false;                    // It has no owners: any nodes of the map may keep it.
  std::span<const uint32_t> zones = {};  // As in Placement.
};

struct CopyPlan {
  std::vector<uint32_t> targets;  // The nodes that should get a copy.
  bool is_sender = false;         // It is this node's turn among the holders.
  bool settled = true;            // All nodes that should keep it do.
  bool surplus = false;           // This node may delete its copy.
  bool lacks_copy = false;        // For another reason than that all nodes have newer blocks.
  uint32_t holder_count = 0;      // Within the map.
};

CopyPlan PlanCopies(const CopyFacts& facts);

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_COPY_PLAN_H_
