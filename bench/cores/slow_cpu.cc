// For LD_PRELOAD: the process computes SLOWDOWN times more slowly, and sleeps for the difference. So
// many servers with tiny models fit on few cores, and behave as if each had its own.
//
// A thread sleeps when it reads a clock, which the engine does around each step. Short stretches of
// work, such as polling, are not slowed, and neither is the main thread, which loads the model.
#include <sys/syscall.h>
#include <unistd.h>

#include <cstdint>
#include <cstdlib>
#include <ctime>

namespace {

constexpr int64_t kSecondNs = 1'000'000'000, kMinSlowedNs = 150'000;

int64_t ThreadNs() {
  timespec time = {};
  ::syscall(SYS_clock_gettime, CLOCK_THREAD_CPUTIME_ID, &time);
  return time.tv_sec * kSecondNs + time.tv_nsec;
}

}  // namespace

// NOLINTNEXTLINE: the C library chooses the names.
extern "C" int clock_gettime(clockid_t clock, timespec* time) noexcept {
  thread_local int64_t paid_ns = 0;
  const int64_t worked_ns = ThreadNs() - paid_ns;
  paid_ns += worked_ns;
  if (worked_ns >= kMinSlowedNs && ::syscall(SYS_gettid) != ::getpid()) {
    const char* const factor = std::getenv("SLOWDOWN");
    const int64_t ns = factor == nullptr ? 0 : worked_ns * (std::strtol(factor, nullptr, 10) - 1);
    const timespec pause = {ns / kSecondNs, ns % kSecondNs};
    ::nanosleep(&pause, nullptr);
  }
  return static_cast<int>(::syscall(SYS_clock_gettime, clock, time));
}
