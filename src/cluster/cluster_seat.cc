#include "cluster/cluster_seat.h"

#include <utility>

namespace kvasir {

StatusOr<std::unique_ptr<ClusterSeat>> ClusterSeat::Take(Options options) {
  std::unique_ptr<ClusterSeat> seat(new ClusterSeat);
  seat->log_ = options.log;
  KV_ASSIGN_OR_RETURN(
      seat->control_,
      ControlServer::Listen(fmt::format("{}:{}", options.listen_host, options.control_port),
                            options.login));
  seat->control_address_ = fmt::format("{}:{}", options.listen_host, seat->control_->port());
  Membership::Options membership;
  membership.etcd = std::move(options.etcd);
  membership.node = ClusterNode{fmt::format("node://{}:{}", options.host, options.kv_port),
                                options.share.weight,
                                fmt::format("{}:{}", options.host, seat->control_->port()),
                                /*draining=*/false,
                                options.share.derived_weight,
                                options.share.zone.value_or(options.host)};
  seat->address_ = membership.node->address;
  membership.log = std::move(options.log);
  membership.saved_map = std::move(options.saved_map);
  membership.may_be_down = true;
  KV_ASSIGN_OR_RETURN(seat->membership_, Membership::Open(std::move(membership)));
  return seat;
}

Status ClusterSeat::SetLogin(const ControlLogin& login) {
  control_.reset();
  KV_ASSIGN_OR_RETURN(control_, ControlServer::Listen(control_address_, login));
  return OkStatus();
}

void ClusterSeat::Update(NodeReport report) {
  if (control_ == nullptr) return;
  if (!draining_ && control_->drain_requested()) {
    draining_ = true;
    membership_->SetDraining();
    log_("draining: this node gets no new KV, and hands what it has to the others");
  }
  report.uptime_seconds = static_cast<uint64_t>((clock_.Now() - started_at_) / 1'000'000);
  report.draining = draining_;
  control_->Publish(report);
}

}  // namespace kvasir
