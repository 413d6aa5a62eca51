// MapAgreement: how processes that read the same entries of etcd come to one cluster map.
//
// Each process compares the map in etcd with the nodes that live. If the map is wrong, the process
// replaces it by the result of NextMap. That succeeds only if no other process has changed the map
// meanwhile. So one process wins, and the others use its map, which is right for them too. No
// process is in charge.
//
// The epoch of the map in force never goes back, even if etcd was lost and comes back empty or with
// old contents: then the process that remembers the newest map writes it again.
// There is no I/O here, and the time is an argument. Thread: one.
#ifndef KVASIR_CLUSTER_MAP_AGREEMENT_H_
#define KVASIR_CLUSTER_MAP_AGREEMENT_H_

#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "base/clock.h"
#include "cluster/cluster_map.h"
#include "cluster/etcd_mirror.h"
#include "store/placement.h"

namespace kvasir {

// etcd removes the entry of a node that was silent for this long. With the time that etcd and
// MapAgreement take after that, a dead node is out of the map within 6 s.
inline constexpr int64_t kNodeLeaseSeconds = 4;

class MapAgreement {
 public:
  struct Swap {
    int64_t revision = 0;  // The revision to replace; 0 if there is no map yet.
    StoreMap map;
  };

  // The wishes are put into the map once. `saved` is the map that a node has on its disk.
  explicit MapAgreement(const MapWishes& wishes, StoreMap saved = {})
      : wishes_(wishes), saved_(std::move(saved)) {}

  // Adopts the map in `entries` if it is newer. Returns the map that should replace it, if any.
  std::optional<Swap> Plan(const EtcdEntries& entries, TimeUs now, TimeUs unix_now = 1);
  // The last Swap has succeeded.
  void Commit() { wishes_ = {}; }

  // In force; epoch 0 and no nodes until there is one.
  const StoreMap& map() const { return map_; }
  // Whether the map in etcd was right when Plan saw it.
  bool is_settled() const { return wrong_since_ == kNever; }
  // When Plan wants to be called again, even if no entry changes.
  TimeUs wake_at() const { return wake_at_; }

 private:
  MapWishes wishes_;
  StoreMap saved_;  // Until the first Plan.
  StoreMap map_;
  int64_t created_revision_ = 0;  // etcd created the map at this revision.
  TimeUs created_at_ = 0;         // When this process first saw it.
  std::set<std::string> seen_;    // Nodes that were announced since then.
  TimeUs wrong_since_ = kNever;   // Since when the map in etcd is wrong.
  TimeUs wake_at_ = kNever;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_MAP_AGREEMENT_H_
