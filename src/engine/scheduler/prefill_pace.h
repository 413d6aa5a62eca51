// PrefillPace: predicts the rest of one prompt's prefill from its own latest steps.
//
// The measured time includes what other requests took between those steps. A row with d tokens
// before it costs 1 + d * depth_cost.
// Deterministic. Thread: one at a time.
#ifndef KVASIR_ENGINE_SCHEDULER_PREFILL_PACE_H_
#define KVASIR_ENGINE_SCHEDULER_PREFILL_PACE_H_

#include <cmath>
#include <cstdint>

#include "base/clock.h"
#include "engine/scheduler/step_cost.h"

namespace kvasir {

class PrefillPace {
 public:
  // A step of `step_us` has computed the rows [begin, end), and has ended `now`. The wait for the
  // first step says nothing about the pace.
  void Observe(uint32_t begin, uint32_t end, TimeUs step_us, TimeUs now) {
    constexpr double kRememberedRows = 2048;
    const double kept = std::exp(-static_cast<double>(end - begin) / kRememberedRows);
    us_ = kept * us_ + static_cast<double>(rows_ == 0 ? step_us : now - observed_at_);
    rows_ = kept * rows_ + (end - begin);
    pairs_ = kept * pairs_ + Pairs(begin, end);
    observed_at_ = now;
  }

  bool is_measured() const { return rows_ > 0; }
  // The time for the rows [begin, end).
  TimeUs Predict(uint32_t begin, uint32_t end, const StepCost& cost) const {
    if (begin >= end) return 0;
    if (rows_ == 0) return static_cast<TimeUs>(cost.MicrosecondsFor(cost.Work(end - begin, begin)));
    // The assumed cost depends on the machine, and the measured one is noisy in a server's first
    // steps. Their geometric mean has half of each error. With AVX2, attention takes about two thirds
    // of what is assumed, and half with r8.
    constexpr double kUsualShare = 2.0 / 3;
    const double depth_cost =
        std::sqrt(kUsualShare * cost.assumed_depth_cost() * cost.depth_cost());
    const double left = (end - begin) + depth_cost * Pairs(begin, end);
    return static_cast<TimeUs>(us_ * left / (rows_ + depth_cost * pairs_));
  }

 private:
  // The work of attention for the rows [begin, end): the pairs of a row and a token before it.
  static double Pairs(double begin, double end) { return (end - begin) * (begin + end - 1) / 2; }

  double us_ = 0;  // These three are sums over the steps, in which older ones fade.
  double rows_ = 0;
  double pairs_ = 0;
  TimeUs observed_at_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_PREFILL_PACE_H_
