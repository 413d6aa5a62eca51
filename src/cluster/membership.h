// Membership: the cluster map that is in force, for the processes that use it.
//
// An engine only follows the map. A storage node is also in it, as long as it lives. Every process
// with a Membership helps to keep the map right (cluster/map_agreement.h), so there is no process
// that must run. While etcd cannot be reached, the last map stays in force.
//
//   engine:                                       storage node:
//     Membership::Options options;                  Membership::Options options;
//     options.etcd = access;                        options.etcd = access;
//     options.log = LogLine;                        options.log = LogLine;
//     auto membership = Membership::Open(...);      options.node = {"node://HOST:PORT", ...};
//     // On a thread that opens stores:             auto membership = Membership::Open(...);
//     while ((map = m->WaitForMap(epoch, kNever)))  // In the main loop:
//       ... SpreadStore::Adopt ...                  if (control->drain_requested())
//     // To end that thread:                          m->SetDraining();
//     m->StopWaiting();
//
// Thread: any; it has threads of its own, which talk to etcd.
#ifndef KVASIR_CLUSTER_MEMBERSHIP_H_
#define KVASIR_CLUSTER_MEMBERSHIP_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"
#include "cluster/announcement.h"
#include "cluster/cluster_map.h"
#include "cluster/etcd_access.h"
#include "cluster/etcd_client.h"
#include "cluster/etcd_mirror.h"
#include "cluster/map_agreement.h"
#include "cluster/map_source.h"
#include "store/placement.h"

namespace kvasir {

class Membership final : public MapSource {
 public:
  struct Options {
    EtcdAccess etcd;
    MapWishes wishes;                 // Only what the user has set explicitly.
    std::optional<ClusterNode> node;  // This process, if it is a storage node.
    // Gets a line when a problem begins and when it is over. Called on a thread of Membership. Not
    // empty.
    std::function<void(const std::string& line)> log;
    bool may_be_down = false;  // Open then succeeds without etcd, and the map comes later.
    StoreMap saved_map = {};   // As in MapAgreement.
  };

  // Reads the map, which takes a few seconds if etcd does not answer. kInvalidArgument: etcd has
  // refused the login.
  static StatusOr<std::unique_ptr<Membership>> Open(Options options);
  // A storage node leaves the map.
  ~Membership() override;

  std::optional<StoreMap> WaitForMap(uint64_t known_epoch, TimeUs deadline) override;
  void StopWaiting() override;

  // The node leaves the map, but keeps running. REQUIRES: Options::node.
  void SetDraining();

  std::string problem() const override;

 private:
  explicit Membership(Options options);
  void Run();
  Status Turn();
  void Report(const Status& status);

  const Options options_;
  const SteadyClock clock_;
  std::unique_ptr<Announcement> announcement_;

  // Used by the thread.
  EtcdClient client_;
  EtcdMirror mirror_;
  MapAgreement agreement_;
  Status swap_status_;  // The result of the last attempt to update the map.
  TimeUs problem_since_ = kNever;
  bool problem_logged_ = false;

  mutable Mutex mutex_;
  CondVar changed_;
  StoreMap map_ KV_GUARDED_BY(mutex_);
  std::string problem_ KV_GUARDED_BY(mutex_);
  bool waiting_ended_ KV_GUARDED_BY(mutex_) = false;
  bool stopping_ KV_GUARDED_BY(mutex_) = false;

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_MEMBERSHIP_H_
