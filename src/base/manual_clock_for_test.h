// ManualClock: a clock that only the test moves. Thread: any.
#ifndef KVASIR_BASE_MANUAL_CLOCK_FOR_TEST_H_
#define KVASIR_BASE_MANUAL_CLOCK_FOR_TEST_H_

#include <atomic>

#include "base/clock.h"

namespace kvasir {

class ManualClock final : public Clock {
 public:
  TimeUs Now() const override { return now_.load(); }
  void Advance(TimeUs us) { now_.fetch_add(us); }

 private:
  // As on a machine that has run for an hour, so that the time 0 is long past.
  std::atomic<TimeUs> now_{3'600'000'000};
};

}  // namespace kvasir

#endif  // KVASIR_BASE_MANUAL_CLOCK_FOR_TEST_H_
