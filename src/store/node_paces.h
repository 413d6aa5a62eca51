// NodePaces: how fast each node of a distributed cache delivers KV blocks, compared with the
// others.
//
// A *load* is one request for blocks, and a node's *pace* is the time per byte of its loads. A node
// answers its loads in order. So a load's time counts from the end of the one before it, and a node
// does not look slow only because this server has queued many loads for it.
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
    uint64_t ticket = 0;  // The load's id, as given to Begin.
    // If these are fewer than in Begin, and the load was not cut, the node lacks blocks. Such a
    // load says nothing about its pace.
    uint64_t loaded_bytes = 0;
    bool was_cut = false;  // It ended early, because its deadline passed or it was cancelled.
    // It is part of a request for a whole run of 16 blocks. Only such loads count for "busy",
    // because the time of smaller ones is mostly latency.
    bool in_whole_run = false;
    TimeUs at = 0;  // When it ended, on the clock of `now`.
  };

  // All other methods REQUIRE a node that was added.
  void Add(NodeId id) { nodes_.try_emplace(id); }
  void Remove(NodeId id) { nodes_.erase(id); }

  // A load of `bytes` was sent to the node. `ticket` is an id that the caller chooses.
  void Begin(NodeId id, uint64_t ticket, uint64_t bytes, TimeUs now);
  // Ends a load, and returns how long the node has worked on it.
  // REQUIRES: Begin was called for this node and ticket.
  TimeUs End(NodeId id, const Ended& ended);
  // Marks the nodes as slow whose current load lags. Call it regularly, because End notices a lag
  // only when the load is over.
  void FindSlow(TimeUs now);
  // Decides anew which nodes are busy.
  void FindBusy(TimeUs now);

  bool is_slow(NodeId id) const { return nodes_.at(id).lagged_bytes > 0; }
  bool is_busy(NodeId id) const { return nodes_.at(id).busy; }  // As of the last FindBusy.
  // The loads that have begun and not ended.
  size_t in_flight_count(NodeId id) const { return nodes_.at(id).in_flight.size(); }
  uint64_t in_flight_bytes(NodeId id) const { return nodes_.at(id).in_flight_bytes; }

 private:
  struct LoadInFlight {
    uint64_t ticket = 0;
    uint64_t bytes = 0;
    uint64_t queued_bytes = 0;  // Its bytes, plus those of the loads that were ahead of it.
    TimeUs asked_at = 0;
  };
  struct Node {
    std::vector<LoadInFlight> in_flight;  // Oldest first.
    uint64_t in_flight_bytes = 0;
    TimeUs working_since = 0;  // When the node began its oldest load in flight.
    double mean_us = 0;        // Moving averages of its loads; 0: none was measured.
    double mean_bytes = 0;
    TimeUs measured_at = 0;
    TimeUs compared_until = 0;  // Then its averages are too old for FindBusy.
    uint64_t lagged_bytes = 0;  // The size of the load that made it slow; 0: it is not slow.
    bool busy = false;
  };

  static void Measure(Node& node, const Ended& ended);
  std::optional<double> UsPerByteOfOthers(const Node& node, TimeUs now) const;
  void MarkIfLagging(Node& node, uint64_t bytes, TimeUs now);
  bool KeptUp(const Node& node, const LoadInFlight& load, TimeUs now) const;

  std::map<NodeId, Node> nodes_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_PACES_H_
