// ClusterSeat: the place of a storage node in the cluster, for the main loop of `kvasir store`.
//
//   ClusterSeat::Options options;
//   options.listen_host = "0.0.0.0";
//   options.host = "10.0.0.7";
//   options.kv_port = server->port();
//   options.etcd = access;
//   options.log = LogLine;
//   KV_ASSIGN_OR_RETURN(auto seat, ClusterSeat::Take(std::move(options)));
//   while (!SignalWithin(kTurn)) seat->Update(report);  // Some times a second.
//
// `kvasir cluster drain` and the destructor take the node out of the map. Thread: one.
#ifndef KVASIR_CLUSTER_CLUSTER_SEAT_H_
#define KVASIR_CLUSTER_CLUSTER_SEAT_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "cluster/control.h"
#include "cluster/etcd_access.h"
#include "cluster/membership.h"

namespace kvasir {

class ClusterSeat {
 public:
  // As in ClusterNode.
  struct Share {
    uint32_t weight = 1;
    uint32_t derived_weight = 0;
    std::optional<std::string> zone;  // nullopt: the host.
  };
  struct Options {
    std::string listen_host;    // Where the control port listens.
    uint16_t control_port = 0;  // 0: any free one; other processes find it through etcd.
    std::string host;           // This machine's address for other machines; IPv6 in brackets.
    uint16_t kv_port = 0;       // The port in node://HOST:PORT.
    Share share;
    ControlLogin login;
    EtcdAccess etcd;
    std::function<void(const std::string& line)> log;  // As in Membership::Options.
    StoreMap saved_map;                                // Likewise.
  };

  // Enters the node into the map. If etcd does not answer, that happens later. Fails if etcd
  // refuses the login.
  static StatusOr<std::unique_ptr<ClusterSeat>> Take(Options options);

  // Publishes the numbers, and begins to drain if that was requested. uptime_seconds and draining
  // are filled in here. Never waits.
  void Update(NodeReport report);
  // Opens the control port again, because gRPC cannot change the certificate of an open one.
  Status SetLogin(const ControlLogin& login);

  const std::string& address() const { return address_; }  // As in the map.
  // The map in force; its epoch is 0 until there is one.
  StoreMap map() const { return membership_->WaitForMap(0, /*deadline=*/0).value_or(StoreMap()); }

 private:
  ClusterSeat() = default;

  const SteadyClock clock_{};
  const TimeUs started_at_ = clock_.Now();
  std::function<void(const std::string& line)> log_;
  bool draining_ = false;
  std::string address_;
  std::string control_address_;
  std::unique_ptr<ControlServer> control_;  // nullptr after SetLogin has failed.
  std::unique_ptr<Membership> membership_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_CLUSTER_SEAT_H_
