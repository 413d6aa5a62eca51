// ClusterStores: keeps the stores of a SpreadStore in step with the cluster map.
//
// When a node joins the map, this class connects to it and gives it to the SpreadStore. When a node
// has left the map, this class closes the connection.
// Thread: any; it has one of its own, because connecting to a node can take seconds.
#ifndef KVASIR_CLUSTER_CLUSTER_STORES_H_
#define KVASIR_CLUSTER_CLUSTER_STORES_H_

#include <memory>
#include <set>
#include <string>
#include <thread>

#include "cluster/map_source.h"
#include "store/block_codec.h"
#include "store/remote_store.h"
#include "store/spread_store.h"

namespace kvasir {

class ClusterStores {
 public:
  // `spread` has no stores yet, and must outlive this object. If there is a map, it is in force when
  // the constructor returns. Each node is opened with `common` and its own URL.
  ClusterStores(std::unique_ptr<MapSource> membership, SpreadStore& spread, const BlockCodec& codec,
                RemoteStoreOptions common);
  ~ClusterStores();

 private:
  void Adopt(StoreMap map);

  const std::unique_ptr<MapSource> membership_;
  SpreadStore& spread_;
  const BlockCodec codec_;
  const RemoteStoreOptions common_;
  std::set<std::string> connected_;  // Addresses whose stores `spread_` has.
  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_CLUSTER_STORES_H_
