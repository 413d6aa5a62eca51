#include "cluster/membership.h"

#include <algorithm>
#include <chrono>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/unix_time.h"

namespace kvasir {
namespace {

constexpr TimeUs kRetryPause = 500'000;
// While etcd elects a leader, it does not answer for a second or two. That is not worth a line.
constexpr TimeUs kBriefProblem = 3'000'000;

std::chrono::steady_clock::time_point ToTimePoint(TimeUs time) {
  return std::chrono::steady_clock::time_point(std::chrono::microseconds(time));
}

}  // namespace

StatusOr<std::unique_ptr<Membership>> Membership::Open(Options options) {
  KV_CHECK(options.log != nullptr);
  std::unique_ptr<Membership> membership(new Membership(std::move(options)));
  const Status status = membership->Turn();
  const bool is_refused = status.code() == StatusCode::kInvalidArgument;
  if (!status.ok() && (is_refused || !membership->options_.may_be_down)) return status;
  if (!status.ok()) {
    membership->problem_since_ = membership->clock_.Now() - kBriefProblem;
    membership->Report(status);
  }
  if (membership->options_.node.has_value()) {
    const ClusterNode& node = *membership->options_.node;
    membership->announcement_ = std::make_unique<Announcement>(
        membership->options_.etcd, std::string(kClusterNodePrefix) + node.address,
        NodeToJson(node));
  }
  membership->thread_ = std::thread([m = membership.get()] { m->Run(); });
  return membership;
}

Membership::Membership(Options options)
    : options_(std::move(options)),
      client_(options_.etcd),
      mirror_(&client_, std::string(kClusterPrefix)),
      agreement_(options_.wishes, options_.saved_map) {}

Membership::~Membership() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
    waiting_ended_ = true;
  }
  changed_.NotifyAll();
  client_.Interrupt();
  if (thread_.joinable()) thread_.join();
}

std::optional<StoreMap> Membership::WaitForMap(uint64_t known_epoch, TimeUs deadline) {
  MutexLock lock(mutex_);
  while (!waiting_ended_ && map_.epoch <= known_epoch) {
    if (deadline == kNever) {
      changed_.Wait(mutex_);
    } else if (!changed_.WaitUntil(mutex_, ToTimePoint(deadline))) {
      break;
    }
  }
  if (waiting_ended_ || map_.epoch <= known_epoch) return std::nullopt;
  return map_;
}

void Membership::StopWaiting() {
  {
    MutexLock lock(mutex_);
    waiting_ended_ = true;
  }
  changed_.NotifyAll();
}

void Membership::SetDraining() {
  KV_CHECK(announcement_ != nullptr);
  ClusterNode node = *options_.node;
  node.draining = true;
  announcement_->Change(NodeToJson(node));
}

std::string Membership::problem() const {
  MutexLock lock(mutex_);
  return problem_;
}

void Membership::Run() {
  while (true) {
    const Status status = Turn();
    Report(status);
    MutexLock lock(mutex_);
    const TimeUs next = status.ok() ? 0 : clock_.Now() + kRetryPause;
    while (!stopping_ && clock_.Now() < next) {
      (void)changed_.WaitUntil(mutex_, ToTimePoint(next));
    }
    if (stopping_) return;
  }
}

// Waits for changes of the entries, and acts on them.
Status Membership::Turn() {
  KV_RETURN_IF_ERROR(mirror_.Update(agreement_.wake_at()));
  const auto swap = agreement_.Plan(mirror_.entries(), clock_.Now(), UnixTimeUs());
  {
    MutexLock lock(mutex_);
    if (map_.epoch != agreement_.map().epoch) {
      map_ = agreement_.map();
      changed_.NotifyAll();
    }
  }
  if (swap.has_value()) {
    const StatusOr<bool> swapped =
        client_.Swap(std::string(kClusterMapKey), swap->revision, MapToJson(swap->map));
    swap_status_ = swapped.status();
    if (swapped.ok() && *swapped) agreement_.Commit();
  } else if (agreement_.is_settled()) {
    swap_status_ = OkStatus();
  }
  return swap_status_;
}

void Membership::Report(const Status& status) {
  std::string problem(MessageOf(status));
  if (problem.empty() && announcement_ != nullptr) problem = announcement_->problem();
  const TimeUs now = clock_.Now();
  problem_since_ = problem.empty() ? kNever : std::min(problem_since_, now);
  if (!problem.empty() && !problem_logged_ && now >= problem_since_ + kBriefProblem) {
    problem_logged_ = true;
    options_.log(problem + "; the storage nodes known so far stay in use");
  }
  if (problem.empty() && problem_logged_) {
    problem_logged_ = false;
    options_.log("etcd works again");
  }
  MutexLock lock(mutex_);
  problem_ = std::move(problem);
}

}  // namespace kvasir
