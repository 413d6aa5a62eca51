#include "base/start_thread.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <array>
#include <csignal>

namespace kvasir {
namespace {

[[noreturn]] void WriteToAClosedPipeWithoutSignals() {
  std::signal(SIGPIPE, SIG_DFL);
  std::array<int, 2> ends{};
  bool has_failed = false;
  if (::pipe(ends.data()) == 0 && ::close(ends[0]) == 0) {
    const NoSignals no_signals;
    has_failed = ::write(ends[1], "x", 1) < 0;
  }
  ::_exit(has_failed ? 0 : 1);
}

TEST(NoSignalsDeathTest, AFailedWriteDoesNotEndTheProcessAfterwards) {
  EXPECT_EXIT(WriteToAClosedPipeWithoutSignals(), testing::ExitedWithCode(0), "");
}

}  // namespace
}  // namespace kvasir
