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

#include "base/clock.h"

namespace kvasir {

class LoadPause {
 public:
  // Call it in each plan. `is_wanted`: work runs, and a store's reply is expected soon.
  void Advance(bool is_wanted, TimeUs now) {
    const TimeUs elapsed_us = std::max<TimeUs>(0, now - planned_at_);
    planned_at_ = now;
    // Two seconds of work earn one second of pause, which limits pauses to a third of the time.
    budget_us_ = std::min(kMaxPauseUs, budget_us_ + (lasts_ ? -elapsed_us : elapsed_us / 2));
    idle_us_ = is_idle_ ? idle_us_ + elapsed_us : 0;
    is_idle_ = false;
    paused_us_ += lasts_ ? elapsed_us : 0;
    lasts_ = is_wanted && budget_us_ > 0;
  }
  bool lasts() const { return lasts_; }
  // Decides whether this plan stays empty, and returns that. Streams may wait for `max_idle_us`
  // between two steps.
  bool HoldStreams(TimeUs max_idle_us) {
    is_idle_ = lasts_ && idle_us_ < max_idle_us;
    return is_idle_;
  }
  TimeUs paused_us() const { return paused_us_; }  // Since construction.

 private:
  static constexpr TimeUs kMaxPauseUs = 2'000'000;

  TimeUs planned_at_ = kNever;
  TimeUs budget_us_ = 0;  // How long a pause may still last.
  TimeUs idle_us_ = 0;    // Since the last step.
  TimeUs paused_us_ = 0;
  bool lasts_ = false;
  bool is_idle_ = false;  // HoldStreams has kept the last plan empty.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_LOAD_PAUSE_H_
