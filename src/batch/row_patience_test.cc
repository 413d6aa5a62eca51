#include "batch/row_patience.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

using enum Setback;
using enum RowPatience::Step;
constexpr TimeUs kMinuteUs = 60'000'000;

TEST(RowPatience, ABusyServerIsAwaitedWithoutEndButAMissingOneForTenMinutes) {
  RowPatience patience;
  for (int minute = 0; minute <= 1000; ++minute)
    ASSERT_EQ(patience.After(kBusy, minute * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kNoServer, 1002 * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kNoServer, 1011 * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kNoServer, 1012 * kMinuteUs), kEndJob);
}

TEST(RowPatience, TheTimeOfALongAnswerIsNoOutage) {
  RowPatience patience;
  EXPECT_EQ(patience.After(kNoServer, 0), kRetry);
  EXPECT_EQ(patience.After(kCut, 60 * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kNoServer, 61 * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kDeclined, 120 * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kNoServer, 129 * kMinuteUs), kRetry);
}

TEST(RowPatience, ARowThatAReadyServerKeepsDecliningFailsAlone) {
  RowPatience patience;
  for (int minute = 0; minute < 10; ++minute)
    EXPECT_EQ(patience.After(kDeclined, minute * kMinuteUs), kRetry);
  EXPECT_EQ(patience.After(kDeclined, 10 * kMinuteUs), kFailRow);
}

TEST(RowPatience, RetryAfterCountsUpToAMinute) {
  EXPECT_EQ(RowPatience().NextPauseUs(7), 7'000'000);
  EXPECT_EQ(RowPatience().NextPauseUs(UINT64_MAX), kMinuteUs);
}

}  // namespace
}  // namespace kvasir
