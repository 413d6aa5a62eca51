// GrowingPause: how long to wait before the next attempt at something that keeps failing.
//
// The pause doubles with each failure, up to a limit. A value; it reads no clock.
#ifndef KVASIR_BASE_GROWING_PAUSE_H_
#define KVASIR_BASE_GROWING_PAUSE_H_

#include <algorithm>

#include "base/clock.h"

namespace kvasir {

class GrowingPause {
 public:
  // REQUIRES: 0 < first_us <= max_us.
  constexpr GrowingPause(TimeUs first_us, TimeUs max_us) : first_us_(first_us), max_us_(max_us) {}

  // Counts a failure, and returns the pause that follows it.
  constexpr TimeUs Next() { return last_us_ = std::clamp(2 * last_us_, first_us_, max_us_); }
  // Counts a failure, and begins the pause that follows it.
  constexpr void Begin(TimeUs now) { until_ = now + Next(); }
  // Counts a success: a pause that has begun ends, and the next failure gets the first one.
  constexpr void Reset() { last_us_ = until_ = 0; }

  bool Lasts(TimeUs now) const { return now < until_; }
  TimeUs until() const { return until_; }

 private:
  TimeUs first_us_;
  TimeUs max_us_;
  TimeUs last_us_ = 0;
  TimeUs until_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_GROWING_PAUSE_H_
