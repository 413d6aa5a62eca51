// NodePaces: how fast each node of a distributed cache delivers blocks, compared with the others.
//
// A node answers its loads in order. So a load's time counts from the end of the one before it, and
// a long queue of this server makes no node look slow.
//
//   busy  Its loads of the last second took much longer than those of the fastest node. This is a
//         quick guess that costs little if it is wrong.
//   slow  One load has lagged far behind the pace of the other nodes. The node stays slow until a
//         load keeps up. If all nodes lose speed together, none is slow.
//
// It does no I/O, and gets the time as an argument.
// Thread: one.
#ifndef KVASIR_STORE_NODE_PACES_H_
#define KVASIR_STORE_NODE_PACES_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "base/clock.h"

namespace kvasir {

class NodePaces {
 public:
  using NodeId = uint32_t;
  struct Ended {
    uint64_t ticket = 0;
    uint64_t loaded_bytes = 0;
    bool was_cut = false;       // By its deadline, or by a recall.
    bool in_whole_run = false;  // The time of other loads is mostly latency.
    TimeUs at = 0;
  };

  // All other methods REQUIRE a node that was added.
  void Add(NodeId id) { nodes_.try_emplace(id); }
  void Remove(NodeId id) { nodes_.erase(id); }

  void Begin(NodeId id, uint64_t ticket, uint64_t bytes, TimeUs now);
  // Returns how long the node has worked on this load.
  TimeUs End(NodeId id, const Ended& ended);
  // Marks the nodes as slow whose current load lags.
  void FindSlow(TimeUs now);
  void FindBusy(TimeUs now);

  bool is_slow(NodeId id) const { return nodes_.at(id).lagged_bytes > 0; }
  bool is_busy(NodeId id) const { return nodes_.at(id).busy; }  // As of the last FindBusy.
  // The loads in flight.
  size_t owed_count(NodeId id) const { return nodes_.at(id).owed.size(); }
  uint64_t owed_bytes(NodeId id) const { return nodes_.at(id).owed_bytes; }

 private:
  struct Owed {
    uint64_t ticket = 0;
    uint64_t bytes = 0;
    uint64_t queued_bytes = 0;  // With the loads that were ahead of it.
    TimeUs asked_at = 0;
  };
  struct Node {
    std::vector<Owed> owed;  // Oldest first.
    uint64_t owed_bytes = 0;
    TimeUs working_since = 0;  // On the first of `owed`.
    double mean_us = 0;        // Moving averages of its loads; 0: none was measured.
    double mean_bytes = 0;
    TimeUs measured_at = 0;
    TimeUs compared_until = 0;  // FindBusy ignores it from then on.
    uint64_t lagged_bytes = 0;  // The size of the load that made it slow; 0: it is not slow.
    bool busy = false;
  };

  static void Measure(Node& node, const Ended& ended);
  std::optional<double> UsPerByteOfOthers(const Node& node, TimeUs now) const;
  void MarkIfLagging(Node& node, uint64_t bytes, TimeUs now);
  bool KeptUp(const Node& node, const Owed& load, TimeUs now) const;

  std::map<NodeId, Node> nodes_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_PACES_H_
