// Placement: which nodes of the distributed cache should have a run of blocks.
//
// The owners follow from the names of the nodes and of the run alone. So all servers that have the
// same map find the same owners, without a list of where blocks are.
//
//   consistent  a hash of node and run gives each node a score, and the best scores win. If a node
//               is added or removed, only its own share of the runs gets other owners
//   hash        each run has one of 16,384 slots. Each node has consecutive slots, as many as its
//               weight gives it, in the order of the addresses
//   range       each node has a range of names, as large as its weight gives it, in that order
//
// The nodes after the first one have the copies, and stand in for it when it fails. If the nodes have
// zones, each zone gets one copy before any gets a second.
// Thread: any. Source of `consistent`: Thaler and Ravishankar 1996, rendezvous hashing; with
// weights: Schindelhauer and Schomaker 2005.
#ifndef KVASIR_STORE_PLACEMENT_H_
#define KVASIR_STORE_PLACEMENT_H_

#include <compare>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"

namespace kvasir {

enum class Partitioner : uint8_t { kConsistent, kHash, kRange };
inline constexpr Partitioner kAllPartitioners[] = {Partitioner::kConsistent, Partitioner::kHash,
                                                   Partitioner::kRange};
std::string_view PartitionerName(Partitioner partitioner);
std::optional<Partitioner> PartitionerFromName(std::string_view name);

// A node that has vanished is expected back for this long. Then no node waits for its tombstones.
inline constexpr TimeUs kAwaitNodeUs = 600'000'000;

// Which stores form the distributed cache, and how runs of blocks are spread over them.
struct StoreMap {
  struct Node {
    std::string address;  // node://HOST:PORT or redis://HOST:PORT: the same text in every process.
    uint32_t weight = 1;  // Its share of the runs is its weight / sum of the weights.
    // Either all nodes of a list have these, or none (cluster/cluster_map.h).
    uint32_t derived_weight = 0;  // Replaces `weight`.
    std::string zone = {};        // The nodes of a zone may fail together.

    uint32_t weight_in_force() const { return derived_weight != 0 ? derived_weight : weight; }
    friend auto operator<=>(const Node&, const Node&) = default;
  };
  // The latest run of maps in which a node was in force.
  struct Term {
    uint64_t first_epoch = 0;  // 0: unknown.
    uint64_t last_epoch = 0;   // 0: it still is in force.
    TimeUs gone_at = 0;        // Unix time; 0 while it is in force or draining.
    bool IsAwaited(TimeUs now) const { return gone_at != 0 && now < gone_at + kAwaitNodeUs; }
    friend bool operator==(const Term&, const Term&) = default;
  };
  uint64_t epoch = 0;  // Grows with each change. 0: a fixed list without a coordinator.
  Partitioner partitioner = Partitioner::kConsistent;
  uint32_t copies = 1;
  std::vector<Node> nodes;  // In force, sorted by address.
  // The nodes before the last change; they may still have blocks.
  std::vector<Node> previous;
  Partitioner previous_partitioner = Partitioner::kConsistent;
  // Nodes that have left and still answer (`kvasir cluster drain`), sorted by address.
  std::vector<Node> leaving = {};
  // By address, also for the awaited nodes. Empty in a map that 0.4.0 has written.
  std::map<std::string, Term> terms = {};
  friend bool operator==(const StoreMap&, const StoreMap&) = default;
};

class Placement {
 public:
  // REQUIRES: the addresses differ. Their order does not matter. There are fewer than 4,096 nodes.
  Placement(Partitioner partitioner, const std::vector<StoreMap::Node>& nodes);

  // The first `count` owners of a run, as indices into `nodes`. All nodes if there are fewer, but
  // never one of weight 0.
  std::vector<uint32_t> Owners(const BlockHash& run, uint32_t count) const;
  // A number for the zone of each of `nodes`. Empty if they have no zones.
  const std::vector<uint32_t>& zones() const { return zones_; }

 private:
  struct Node {
    uint64_t hash = 0;            // The hash of its address.
    uint64_t inverse_weight = 0;  // In units of 2^-32.
    uint64_t end = 0;             // Sum of the weights up to this node.
    uint32_t index = 0;
  };

  size_t PositionInRanges(uint64_t word) const;

  Partitioner partitioner_;
  std::vector<Node> nodes_;  // In the order of their addresses.
  std::vector<uint32_t> zones_;
};

// Puts the first node of each zone in front, then the second of each, and so on. Otherwise it keeps
// the order. `zones` is as in Placement.
void SpreadOverZones(std::span<const uint32_t> zones, std::vector<uint32_t>* order);

}  // namespace kvasir

#endif  // KVASIR_STORE_PLACEMENT_H_
