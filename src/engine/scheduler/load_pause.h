// LoadPause: whether running work waits for a store.
//
// Each lookup and each batch of loaded blocks needs a plan. If a step lay between these plans, a hit
// would load hardly faster than it is computed. So prefill pauses while a reply is expected soon, and
// streams pause briefly between their tokens. The same holds for the save of a choice that gives way.
//
// Invariant: pauses take at most a third of the time, and at most two seconds in a row.
// Deterministic. Thread: engine thread.
#ifndef KVASIR_ENGINE_SCHEDULER_LOAD_PAUSE_H_
#define KVASIR_ENGINE_SCHEDULER_LOAD_PAUSE_H_

#include <algorithm>
#include <utility>

#include "base/clock.h"

namespace kvasir {

class LoadPause {
 public:
  // Call it in each plan. `is_wanted`: work runs, and a store's reply is expected soon.
  void Advance(bool is_wanted, TimeUs now) {
    const TimeUs elapsed_us = std::max<TimeUs>(0, now - std::exchange(planned_at_, now));
    budget_us_ = std::min(kMaxPauseUs, budget_us_ + (lasts_ ? -elapsed_us : elapsed_us / 2));
    idle_us_ = std::exchange(is_idle_, false) ? idle_us_ + elapsed_us : 0;
    paused_us_ += lasts_ ? elapsed_us : 0;
    lasts_ = is_wanted && budget_us_ > 0;
  }
  bool lasts() const { return lasts_; }
  // Whether this plan is to stay empty, if streams may wait so long between two steps.
  bool HoldStreams(TimeUs max_idle_us) { return is_idle_ = lasts_ && idle_us_ < max_idle_us; }
  TimeUs paused_us() const { return paused_us_; }  // Since construction.

 private:
  static constexpr TimeUs kMaxPauseUs = 2'000'000;

  TimeUs planned_at_ = kNever;
  TimeUs budget_us_ = 0;
  TimeUs idle_us_ = 0;  // Since the last step.
  TimeUs paused_us_ = 0;
  bool lasts_ = false;
  bool is_idle_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_LOAD_PAUSE_H_
