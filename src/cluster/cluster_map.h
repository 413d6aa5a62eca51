// The cluster map: which storage nodes form the distributed cache, as etcd has it.
//
//   kvasir/nodes/ADDRESS  one entry for each living node, written by the node itself under a lease
//   kvasir/map            the StoreMap in force; changed only by compare-and-swap
//
// Both are JSON. Their contents are input, like a request: what cannot be used counts as missing.
//
// Zones and derived weights come from the nodes' entries. The map repeats them, so that one epoch means
// one placement. A stored map may lack them, and the next map then restores them.
// Everything here is a pure function. Thread: any.
#ifndef KVASIR_CLUSTER_CLUSTER_MAP_H_
#define KVASIR_CLUSTER_CLUSTER_MAP_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "cluster/etcd_mirror.h"
#include "store/placement.h"

namespace kvasir {

inline constexpr std::string_view kClusterPrefix = "kvasir/";
inline constexpr std::string_view kClusterMapKey = "kvasir/map";
inline constexpr std::string_view kClusterNodePrefix = "kvasir/nodes/";

// What a storage node says about itself.
struct ClusterNode {
  std::string address;    // As in StoreMap::Node.
  uint32_t weight = 1;    // Likewise.
  std::string control;    // HOST:PORT of its control service (cluster/control.h); may be empty.
  bool draining = false;  // Leaves the map, and still answers.
  uint32_t derived_weight = 0;  // 0: its weight was given.
  std::string zone = {};

  friend bool operator==(const ClusterNode&, const ClusterNode&) = default;
};

// What a user has asked for; it replaces what the map says.
struct MapWishes {
  std::optional<Partitioner> partitioner;
  std::optional<uint32_t> copies;
};

struct ClusterState {
  std::optional<StoreMap> map;
  std::vector<ClusterNode> nodes;  // Sorted by address.
};

// Whether it has 1 to 255 printable ASCII characters, without spaces, quotes and backslashes.
bool IsZoneName(std::string_view text);

std::string MapToJson(const StoreMap& map);
std::optional<StoreMap> MapFromJson(std::string_view text);

std::string NodeToJson(const ClusterNode& node);
std::optional<ClusterNode> NodeFromJson(std::string_view address, std::string_view text);

ClusterState ReadClusterState(const EtcdEntries& entries);

// Returns the map that should replace `current`: without nodes that are gone or draining, and with
// new ones. Returns `current` itself if it is right. If no node would be left, the map keeps its
// nodes, because it is better to wait for their return. The map has zones and derived weights
// only if they affect the placement, and the latter only if all live nodes have one.
StoreMap NextMap(const StoreMap& current, const std::vector<ClusterNode>& live,
                 const MapWishes& wishes);

// Updates the terms of `next`, which replaces `current` at the Unix time `now`.
void NoteTerms(const StoreMap& current, TimeUs now, StoreMap* next);

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_CLUSTER_MAP_H_
