#include "route/engine_estimate.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

constexpr double kKeptShare = 0.9;  // Each measurement keeps this share of the older sums.
// The estimated cache size grows by this factor with each reply that does not contradict it. So one
// wrong correction (an engine that was restarted) does not last.
constexpr double kCacheGrowth = 1.01;

}  // namespace

TimeUs EngineEstimate::PendingUs(TimeUs now) const {
  const TimeUs late = unanswered_.empty() ? 0 : now - unanswered_.begin()->second.due;
  return std::max({TimeUs{0}, free_at_ - now, free_of_all_at_ - now, late});
}

double EngineEstimate::SharedUs(TimeUs now) const {
  if (in_flight_ == 0) return shared_us_;
  return shared_us_ + static_cast<double>(now - shared_at_) / (in_flight_ + foreign_);
}

void EngineEstimate::AdvanceSharedClock(TimeUs now) {
  shared_us_ = SharedUs(now);
  shared_at_ = now;
}

uint64_t EngineEstimate::oldest_cached() const {
  return static_cast<double>(age_) > kept_ ? age_ - static_cast<uint64_t>(kept_) : 0;
}

void EngineEstimate::OnSent(uint64_t number, uint64_t uncached, TimeUs work_us, bool stream,
                            TimeUs now) {
  AdvanceSharedClock(now);
  ++in_flight_;
  free_at_ = std::max(free_at_, now) + work_us;
  if (free_of_all_at_ > now) free_of_all_at_ += work_us;
  const TimeUs work_before = std::exchange(work_sent_, work_sent_ + work_us);
  age_ += uncached;
  while (!recent_.empty() && recent_.front().at + kReportDelayUs < now) recent_.pop_front();
  recent_.push_back({now, work_us, number});
  queued_[number] = {work_us, free_at_};
  if (stream) unanswered_[number] = {free_at_, work_before, work_sent_};
}

TimeUs EngineEstimate::OnAnswer(uint64_t number, TimeUs sent_at, TimeUs now) {
  const auto found = unanswered_.find(number);
  if (found != unanswered_.end()) {
    const TimeUs sent_later = work_sent_ - found->second.work_until;
    if (!reports_) free_at_ = std::min(free_at_, now + sent_later);
    unanswered_.erase(found);
    queued_.erase(number);
    ForgetOwnLoad();
  }
  const TimeUs begun = std::max(sent_at, last_answer_at_);
  last_answer_at_ = now;
  return std::max<TimeUs>(1, now - begun);
}

void EngineEstimate::OnEnd(uint64_t number, TimeUs now) {
  AdvanceSharedClock(now);
  --in_flight_;
  unanswered_.erase(number);
  if (const auto ended = queued_.extract(number)) Withdraw(number, ended.mapped(), now);
}

// If the metrics showed only this router's requests, they are stale once one finishes prefill.
void EngineEstimate::ForgetOwnLoad() {
  if (foreign_ == 0) free_of_all_at_ = 0;
}

void EngineEstimate::Withdraw(uint64_t number, const Queued& ended, TimeUs now) {
  ForgetOwnLoad();
  const TimeUs left_us = std::clamp<TimeUs>(std::min(ended.due, free_at_) - now, 0, ended.work_us);
  free_at_ -= left_us;
  free_of_all_at_ -= std::min(free_of_all_at_, left_us);
  for (auto later = queued_.upper_bound(number); later != queued_.end(); ++later) {
    later->second.due -= std::min(later->second.due, left_us);
  }
  // The next report or first token must not bring the work back.
  std::erase_if(recent_, [number](const Sent& sent) { return sent.number == number; });
  for (auto& [other, stream] : unanswered_) {
    if (other > number) {
      stream.due -= left_us;
    } else {
      stream.work_before += ended.work_us;
      stream.work_until += ended.work_us;
    }
  }
}

void EngineEstimate::OnReport(uint64_t number, TimeUs pending_us, TimeUs now) {
  reports_ = true;
  TimeUs uncounted = 0;
  uint64_t first_uncounted = UINT64_MAX;
  for (const Sent& sent : recent_) {
    if (sent.at + kReportDelayUs < now) continue;
    uncounted += sent.work_us;
    first_uncounted = std::min(first_uncounted, sent.number);
  }
  const auto accepted = unanswered_.find(number);
  if (accepted != unanswered_.end()) {
    uncounted = std::max(uncounted, work_sent_ - accepted->second.work_before);
    first_uncounted = std::min(first_uncounted, number);
  }
  free_at_ = now + pending_us + uncounted;
  free_of_all_at_ = 0;
  TimeUs due = now + pending_us;
  for (auto& [other, prompt] : queued_) {
    if (other >= first_uncounted) due += prompt.work_us;
    prompt.due = other >= first_uncounted ? due : 0;
  }
}

// The metrics never lower the estimate, because an engine counts new requests only after its step.
void EngineEstimate::OnLoad(const EngineLoad& load, uint32_t own, TimeUs prompt_us, TimeUs now) {
  AdvanceSharedClock(now);
  const uint32_t all = load.running + load.waiting;
  foreign_ = all - std::min(all, own);
  const uint32_t waiting = std::min(foreign_, load.waiting);
  if (load.pending_us.has_value()) {
    free_of_all_at_ = now + *load.pending_us;
    if (queued_.empty()) ForgetOwnLoad();  // The prefill ended after these metrics were taken.
  } else {
    // A queue that is there each time does not shrink in between.
    const TimeUs queue_us = waiting * prompt_us + EngineLoad::kIntervalUs;
    free_of_all_at_ = waiting == 0 ? 0 : std::max(free_at_, now) + queue_us;
  }
}

void EngineEstimate::OnSpeed(double size, double busy_us) {
  if (size <= 0 || busy_us <= 0) return;  // The router does not know the prompts of all requests.
  read_ = kKeptShare * read_ + size;
  busy_us_ = kKeptShare * busy_us_ + busy_us;
}

void EngineEstimate::OnCached(uint32_t cached, std::span<const uint64_t> ages, uint64_t age) {
  // Deeper chunks were read at the same age as those before them, or earlier. The one after the
  // cached ones may be missing because an engine caches whole blocks only.
  if (cached + 1 < ages.size()) {
    kept_ = std::min(kept_, static_cast<double>(age - ages[cached + 1]));
    return;
  }
  if (cached > 0 && !ages.empty()) {
    const size_t last = std::min<size_t>(cached, ages.size()) - 1;
    kept_ = std::max(kept_, static_cast<double>(age - ages[last]));
  }
  kept_ = std::min(kept_ * kCacheGrowth, 1e18);
}

}  // namespace kvasir
