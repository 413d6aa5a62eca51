// Lets a test wait for another thread or process, and fail instead of hanging.
#ifndef KVASIR_BASE_EVENTUALLY_FOR_TEST_H_
#define KVASIR_BASE_EVENTUALLY_FOR_TEST_H_

#include <algorithm>
#include <chrono>
#include <thread>

namespace kvasir {

// Calls `condition`, with growing pauses, until it is true. Returns false after two minutes. That limit
// only ends a test that would hang, and says nothing about speed.
template <typename Condition>
[[nodiscard]] bool Eventually(const Condition& condition) {
  constexpr std::chrono::microseconds kMaxPause(5000);
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::minutes(2);
  std::chrono::microseconds pause(20);
  while (!condition()) {
    if (std::chrono::steady_clock::now() > deadline) return false;
    std::this_thread::sleep_for(pause);
    pause = std::min(2 * pause, kMaxPause);
  }
  return true;
}

}  // namespace kvasir

#endif  // KVASIR_BASE_EVENTUALLY_FOR_TEST_H_
