// Backoff: the pause before something that has failed is tried again.
//
// Each failure in a row doubles the pause, up to a limit. It reads no clock.
// Thread: one at a time.
#ifndef KVASIR_BASE_BACKOFF_H_
#define KVASIR_BASE_BACKOFF_H_

#include <algorithm>

#include "base/clock.h"

namespace kvasir {

class Backoff {
 public:
  // REQUIRES: 0 < first_us <= max_us.
  constexpr Backoff(TimeUs first_us, TimeUs max_us) : first_us_(first_us), max_us_(max_us) {}

  // Begins the next pause.
  void Fail(TimeUs now) {
    pause_us_ = std::clamp(2 * pause_us_, first_us_, max_us_);
    until_ = now + pause_us_;
  }
  // After a success: ends the pause, and makes the next one the shortest again.
  void Reset() { pause_us_ = until_ = 0; }

  bool Pauses(TimeUs now) const { return now < until_; }
  TimeUs until() const { return until_; }  // The end of the last pause; 0 after a success.

 private:
  TimeUs first_us_;
  TimeUs max_us_;
  TimeUs pause_us_ = 0;
  TimeUs until_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_BACKOFF_H_
