#include "cluster/etcd_login.h"

#include <random>
#include <utility>

namespace kvasir {

StatusOr<EtcdLogin::Turn> EtcdLogin::Ask(TimeUs now) {
  MutexLock lock(mutex_);
  if (token_.has_value()) return Turn{.token = token_};
  if (!failure_.ok() && now < next_try_) return failure_;
  return Turn{.is_own = !std::exchange(in_flight_, true)};
}

void EtcdLogin::End(const StatusOr<std::string>& token, TimeUs now) {
  MutexLock lock(mutex_);
  in_flight_ = false;
  failure_ = token.status();
  if (token.ok()) {
    token_ = *token;
    return pause_.Reset();
  }
  const TimeUs pause_us = pause_.Next();
  std::random_device random;
  next_try_ = now + std::uniform_int_distribution<TimeUs>(pause_us / 2, pause_us)(random);
}

void EtcdLogin::Forget(const std::string& token) {
  MutexLock lock(mutex_);
  if (token_ == token) token_.reset();
}

}  // namespace kvasir
