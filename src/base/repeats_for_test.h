// CI leaves out tests that repeat a check on a further real model or on further simulated traffic.
#ifndef KVASIR_BASE_REPEATS_FOR_TEST_H_
#define KVASIR_BASE_REPEATS_FOR_TEST_H_

#include <gtest/gtest.h>

#include <cstdlib>

namespace kvasir {

inline bool RunsRepeats() { return std::getenv("KVASIR_SKIP_REPEATS") == nullptr; }

// Whether the running test is left to `./dev test all`. If so, it has been marked as skipped, and must return.
inline bool SkipsRepeat() {
  if (RunsRepeats()) return false;
  [] { GTEST_SKIP() << "a repetition, which ./dev test all runs"; }();
  return true;
}

}  // namespace kvasir

#endif  // KVASIR_BASE_REPEATS_FOR_TEST_H_
