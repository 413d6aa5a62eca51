#include "api/keys/key_meter.h"

#include <algorithm>
#include <cmath>
#include <string>
#include <utility>

#include "base/counted.h"

namespace kvasir {

void KeyMeter::SetLimits(const KeyLimits& limits) {
  MutexLock lock(mutex_);
  limits_ = limits;
}

void KeyMeter::Drain(TimeUs now) {
  if (now <= drained_at_) return;  // Another thread has read the clock later, and come first.
  const double minutes = static_cast<double>(now - std::exchange(drained_at_, now)) / 60e6;
  tokens_ = std::max(0.0, tokens_ - minutes * static_cast<double>(limits_.tokens_per_minute));
}

std::optional<ApiError> KeyMeter::Begin(TimeUs now, HttpHeaders* headers) {
  MutexLock lock(mutex_);
  Drain(now);
  std::optional<ApiError> refusal;
  if (limits_.tokens_per_minute > 0) {
    const auto limit = static_cast<double>(limits_.tokens_per_minute);
    const double left = std::ceil(limit - tokens_);
    headers->Add("X-RateLimit-Limit-Tokens", std::to_string(limits_.tokens_per_minute));
    headers->Add("X-RateLimit-Remaining-Tokens", fmt::format("{:.0f}", left > 0 ? left : 0.0));
    headers->Add("X-RateLimit-Reset-Tokens",
                 fmt::format("{:.0f}s", std::ceil(tokens_ * 60 / limit)));
    if (tokens_ >= limit) {
      const double wait_s = std::floor((tokens_ - limit) * 60 / limit) + 1;
      headers->Add("Retry-After", fmt::format("{:.0f}", wait_s));
      refusal = Overloaded(fmt::format("This key has used its {} a minute; try again in {:.0f} s",
                                       Counted(limits_.tokens_per_minute, "token"), wait_s));
    }
  }
  const uint64_t max_requests = limits_.max_requests;
  if (!refusal.has_value() && max_requests > 0 && running_count_ >= max_requests) {
    refusal = Overloaded(fmt::format("This key may run {} at a time; try again when one has ended",
                                     Counted(max_requests, "request")));
  }
  if (!refusal.has_value()) ++running_count_;
  if (max_requests > 0) {
    headers->Add("X-RateLimit-Limit-Requests", std::to_string(max_requests));
    headers->Add("X-RateLimit-Remaining-Requests",
                 std::to_string(max_requests - std::min(max_requests, running_count_)));
  }
  return refusal;
}

void KeyMeter::End(uint64_t tokens, TimeUs now) {
  MutexLock lock(mutex_);
  Drain(now);
  --running_count_;
  if (limits_.tokens_per_minute > 0) tokens_ += static_cast<double>(tokens);
}

std::optional<ApiError> KeyUse::Begin(std::shared_ptr<KeyMeter> meter, HttpHeaders* headers) {
  if (meter == nullptr) return std::nullopt;
  std::optional<ApiError> refusal = meter->Begin(SteadyClock().Now(), headers);
  if (!refusal.has_value()) meter_ = std::move(meter);
  return refusal;
}

void KeyUse::End(uint64_t tokens) {
  if (meter_ != nullptr) std::exchange(meter_, nullptr)->End(tokens, SteadyClock().Now());
}

}  // namespace kvasir
