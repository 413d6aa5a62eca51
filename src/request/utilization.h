// Utilization: a load that is averaged over about the last 30 seconds.
//
// An idle engine publishes nothing, so the value says when it was measured, and readers let it fade.
// A value; it reads no clock.
#ifndef KVASIR_REQUEST_UTILIZATION_H_
#define KVASIR_REQUEST_UTILIZATION_H_

#include <algorithm>
#include <cmath>

#include "base/clock.h"

namespace kvasir {

class Utilization {
 public:
  // The load was `load` for the `elapsed_us` before `now`, and 0 since the last call.
  void Add(double load, TimeUs elapsed_us, TimeUs now) {
    value_ = At(now) + load * (1 - Kept(elapsed_us));
    added_at_ = now;
  }
  double At(TimeUs now) const { return value_ * Kept(std::max<TimeUs>(0, now - added_at_)); }

 private:
  static constexpr double kWindowUs = 30e6;
  static double Kept(TimeUs us) { return std::exp(-static_cast<double>(us) / kWindowUs); }

  double value_ = 0;
  TimeUs added_at_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_REQUEST_UTILIZATION_H_
