// The time of day, for stamps that other processes read. Durations use base/clock.h.
#ifndef KVASIR_BASE_UNIX_TIME_H_
#define KVASIR_BASE_UNIX_TIME_H_

#include <chrono>

#include "base/clock.h"

namespace kvasir {

inline TimeUs UnixTimeUs() {
  return std::chrono::system_clock::now().time_since_epoch() / std::chrono::microseconds(1);
}

}  // namespace kvasir

#endif  // KVASIR_BASE_UNIX_TIME_H_
