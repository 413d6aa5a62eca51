// A pass: a node goes once through what it holds, asks the others what they hold, and sends what
// PlanCopies says. Only a later pass sees that the copies are safe.
// Thread: the mover's.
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

struct PassCounts {
  uint64_t unsettled = 0;
  uint64_t lacking = 0;   // Only the sender counts one, so the nodes' numbers add up.
  uint64_t stranded = 0;  // No node of the map has them.
  uint64_t surplus = 0;

  void Add(const CopyPlan& plan) {
    unsettled += plan.settled ? 0 : 1;
    lacking += plan.lacks_copy && plan.is_sender ? 1 : 0;
    stranded += plan.holder_count == 0 ? 1 : 0;
    surplus += plan.surplus ? 1 : 0;
  }
};

struct Pass {
  enum class Mode : uint8_t {
    kCount,
    kSend,
    kInsist,  // Also sends what another holder should have sent.
    kTrim,    // Sends, and deletes surplus copies.
  };
  struct Node {
    std::string address;
    RespPeer* peer = nullptr;  // nullptr for this node, and for one that has failed.
  };

  NodeStorage& server;
  const StoreMap& map;
  // Waits so long, and returns false if the pass is to end.
  std::function<bool(TimeUs pause)> proceed = {};
  Mode mode = Mode::kCount;
  std::vector<Node> nodes = {};  // As CopyFacts::states.
  uint32_t self = 0;
  Placement placement = Placement(map.partitioner, map.nodes);

  PassCounts blocks = {};
  uint64_t unvisited_blocks = 0;
  uint64_t sent_bytes = 0;
  std::string problem = {};

  bool drains() const { return self >= map.nodes.size(); }
  bool Sends(const CopyPlan& plan) const {
    return mode == Mode::kInsist || (mode != Mode::kCount && plan.is_sender);
  }
  // The states of the other nodes are kUnknown.
  CopyFacts FactsOf(const BlockHash& place, bool stays) const {
    CopyFacts facts = {std::vector(nodes.size(), CopyState::kUnknown),
                       placement.Owners(place, UINT32_MAX),
                       self,
                       map.copies,
                       stays,
                       placement.zones()};
    facts.states[self] = CopyState::kHeld;
    return facts;
  }
  void Fail(size_t node, const std::string& reason) {
    nodes[node].peer = nullptr;
    problem = nodes[node].address + ": " + reason;
  }
};

void PassOverBlocks(Pass& pass);  // The most recently used ones first.

}  // namespace kvasir

#endif  // KVASIR_STORE_REPAIR_PASS_H_
