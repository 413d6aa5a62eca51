// A storage node: its memory and disk, its ports, and its seat in a cluster.
//
// Threads: the caller's follows the cluster's map; the node, its disk and the metrics have their own.
#ifndef KVASIR_SERVER_NODE_STORAGE_NODE_H_
#define KVASIR_SERVER_NODE_STORAGE_NODE_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/status.h"
#include "io/file_watch.h"
#include "server/flags/etcd_flags.h"
#include "server/flags/metrics_port.h"
#include "server/flags/store_login_flags.h"
#include "store/disk/disk_store.h"
#include "store/node/node_server.h"

namespace kvasir {

// The options of `kvasir store`.
struct NodeConfig {
  std::string listen = fmt::format("127.0.0.1:{}", kNodePort);
  std::string memory = "1G";
  std::optional<std::string> disk;
  std::string eviction = "lru";
  uint32_t writes_a_day = WriteBudget::kUsualWritesADay;
  uint32_t redis_port = 0;
  MetricsPort metrics_port;
  uint32_t max_connections = 1024;
  StoreLoginFlags login;
  EtcdFlags etcd;
  std::optional<uint32_t> weight;
  std::optional<std::string> zone;
};

// Runs a node until `wait_for_stop` returns true. Each call of that should take about FileWatch::kTurn.
// An error names the option that is wrong. `config` must outlive `files`.
Status RunStorageNode(const NodeConfig& config, FileWatch& files,
                      const std::function<bool()>& wait_for_stop);

}  // namespace kvasir

#endif  // KVASIR_SERVER_NODE_STORAGE_NODE_H_
