#include "base/worker_count_policy.h"

#include <algorithm>
#include <utility>

namespace kvasir {

void WorkerCountPolicy::Observe(std::chrono::nanoseconds elapsed, std::chrono::nanoseconds stalled,
                                std::chrono::nanoseconds lost) {
  if (most_ == 1) return;
  elapsed_ += elapsed;
  stalled_ += stalled;
  lost_ += lost;
  if (elapsed_ < kWindow) return;
  // One absent worker holds up all others, so this bound does not grow with the team.
  const bool lost_cores = lost_ * 5 > elapsed_;
  until_calm_ = lost_cores ? kCalmTime : until_calm_ - elapsed_;
  // The waiters together can wait (count - 1) times the elapsed time. From about two fifths of that
  // on, fewer workers are faster.
  const bool held_up = lost_cores && count_ > 1 && stalled_ * 5 > elapsed_ * 2 * (count_ - 1);
  const int before_trial = std::exchange(before_trial_, 0);
  until_trial_ -= elapsed_;
  elapsed_ = stalled_ = lost_ = std::chrono::nanoseconds(0);
  if (held_up && before_trial > 0) {
    count_ = before_trial;
    until_trial_ = pause_ = std::min<std::chrono::nanoseconds>(2 * pause_, kLongestPause);
  } else if (held_up) {
    count_ -= std::max(1, count_ / 4);
    if (count_ == 1) has_collapsed_ = true;
    until_trial_ = pause_;
  } else {
    // After a trial that succeeded, the next one follows at once.
    if (before_trial > 0) pause_ = kFirstPause;
    if (count_ == most_) has_collapsed_ = false;
    if (count_ == most_ || until_trial_.count() > 0) return;
    before_trial_ = count_;
    count_ = std::min(most_, count_ + std::max(1, count_ / 8));
  }
}

}  // namespace kvasir
