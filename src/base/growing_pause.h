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
  // Counts a success: the next failure gets the first pause.
  constexpr void Reset() { last_us_ = 0; }

 private:
  TimeUs first_us_;
  TimeUs max_us_;
  TimeUs last_us_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_GROWING_PAUSE_H_
