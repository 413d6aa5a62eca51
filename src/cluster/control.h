// ControlServer: answers `kvasir cluster` in a storage node: numbers, and the request to drain.
//
// It calls nothing in the node. The node's main loop hands over new numbers now and then, and asks
// whether a drain was requested. It has the same password and certificate as the node's data port.
// Thread: any; gRPC has its own.
#ifndef KVASIR_CLUSTER_CONTROL_H_
#define KVASIR_CLUSTER_CONTROL_H_

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

// What a storage node holds now, and what it did since it started.
struct NodeReport {
  uint64_t uptime_seconds = 0;
  bool draining = false;
  uint64_t memory_blocks = 0;
  uint64_t memory_bytes = 0;
  uint64_t memory_limit_bytes = 0;
  uint64_t disk_blocks = 0;
  uint64_t disk_bytes = 0;
  uint64_t disk_limit_bytes = 0;
  uint64_t sent_blocks = 0;  // To engines, from memory and disk.
  uint64_t sent_bytes = 0;
  uint64_t disk_loaded_blocks = 0;  // Sent blocks that were read from the disk.
  uint64_t missing_blocks = 0;      // Asked for, and not there.
  uint64_t stored_blocks = 0;       // Taken from engines.
  uint64_t stored_bytes = 0;
  uint64_t repaired_blocks = 0;  // Those of them that another node had and this one lacked.
  uint64_t missed_copies = 0;    // Copies that were not made, as the engines have told this node.
  uint64_t tcp_connections = 0;  // Engines, by how their blocks travel.
  uint64_t tls_connections = 0;
  uint64_t rdma_connections = 0;
  uint64_t settled_epoch = 0;  // This and the rest are as in MoverNumbers.
  uint64_t lacking_blocks = 0;
  uint64_t stranded_blocks = 0;
  uint64_t unvisited_blocks = 0;
  uint64_t moved_bytes = 0;
  std::string move_problem = {};

  friend bool operator==(const NodeReport&, const NodeReport&) = default;
};

struct ControlLogin {
  std::vector<std::string> passwords;  // A node takes each of them, and a client sends the first.
  bool tls = false;
  // Contents of PEM files: the first for a client (empty: the system's), the others for a node.
  std::string ca;
  std::string certificate;
  std::string key;

  friend bool operator==(const ControlLogin&, const ControlLogin&) = default;
};

class ControlServer {
 public:
  // Listens on HOST:PORT; port 0 is any free one.
  static StatusOr<std::unique_ptr<ControlServer>> Listen(const std::string& address,
                                                         const ControlLogin& login = {});
  ~ControlServer();

  int port() const;
  void Publish(const NodeReport& report);
  bool drain_requested() const;

 private:
  struct Service;
  explicit ControlServer(std::unique_ptr<Service> service);

  const std::unique_ptr<Service> service_;
};

// The client side of ControlServer. Each call takes at most two seconds. kInvalidArgument: the
// node has refused the password.
StatusOr<NodeReport> FetchNodeReport(const std::string& control_address,
                                     const ControlLogin& login = {});
Status RequestDrain(const std::string& control_address, const ControlLogin& login = {});

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_CONTROL_H_
