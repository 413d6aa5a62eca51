#include "base/worker_count_policy.h"

#include <algorithm>
#include <utility>

namespace kvasir {

void WorkerCountPolicy::Observe(std::chrono::nanoseconds elapsed,
                                std::chrono::nanoseconds stalled) {
  if (most_ == 1) return;
  elapsed_ += elapsed;
  stalled_ += stalled;
  if (elapsed_ < kWindow) return;
  // The waiters together can lose (count - 1) times the elapsed time. On cores that no other
  // process uses, phases that end unevenly always cost less than two fifths of that. From about
  // there on, fewer workers are faster.
  const bool held_up = count_ > 1 && stalled_ * 5 > elapsed_ * 2 * (count_ - 1);
  const int before_trial = std::exchange(before_trial_, 0);
  until_trial_ -= elapsed_;
  elapsed_ = stalled_ = std::chrono::nanoseconds(0);
  if (held_up && before_trial > 0) {
    count_ = before_trial;
    until_trial_ = pause_ = std::min<std::chrono::nanoseconds>(2 * pause_, kLongestPause);
  } else if (held_up) {
    count_ -= std::max(1, count_ / 4);
    until_trial_ = pause_;
  } else {
    // After a trial that succeeded, the next one follows at once.
    if (before_trial > 0) pause_ = kFirstPause;
    if (count_ == most_ || until_trial_.count() > 0) return;
    before_trial_ = count_;
    count_ = std::min(most_, count_ + std::max(1, count_ / 8));
  }
}

}  // namespace kvasir
