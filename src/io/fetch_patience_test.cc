#include "io/fetch_patience.h"

#include <gtest/gtest.h>

#include <chrono>
#include <optional>

namespace kvasir {
namespace {

using namespace std::chrono_literals;
using FetchFailure = FetchPatience::Failure;

// The sum of the pauses, if all attempts fail in this way.
std::chrono::milliseconds PausesUntilGivenUp(FetchPatience& patience, FetchFailure failure,
                                             std::chrono::seconds asked = 0s) {
  std::chrono::milliseconds sum = 0ms;
  while (const auto pause = patience.PauseAfter(failure, asked)) sum += *pause;
  return sum;
}

TEST(FetchPatience, ADownloadThatNeverBeganIsGivenUpSoon) {
  FetchPatience patience(std::nullopt);
  EXPECT_EQ(PausesUntilGivenUp(patience, FetchFailure::kWithoutProgress), 15'500ms);
  EXPECT_EQ(patience.failure_count(), 6);
}

TEST(FetchPatience, EachOutageMayLastFiveMinutes) {
  FetchPatience patience(std::nullopt);
  for (int outage = 0; outage < 2; ++outage) {
    EXPECT_EQ(patience.PauseAfter(FetchFailure::kAfterProgress, 0s), 100ms);
    EXPECT_EQ(PausesUntilGivenUp(patience, FetchFailure::kOutage), 301'500ms);
  }
}

TEST(FetchPatience, GivenRetriesHoldInAnOutageAndAtALimit) {
  for (const int retries : {0, 1, 5, 40}) {
    for (const std::chrono::seconds asked : {0s, 200s}) {
      FetchPatience patience(retries);
      EXPECT_EQ(patience.PauseAfter(FetchFailure::kAfterProgress, 0s), 100ms);
      PausesUntilGivenUp(patience, FetchFailure::kOutage, asked);
      EXPECT_EQ(patience.failure_count(), retries + 1);
    }
  }
}

TEST(FetchPatience, WaitsForAWholeWindowOfTheHubButNoLonger) {
  FetchPatience patience(std::nullopt);
  EXPECT_EQ(patience.PauseAfter(FetchFailure::kWithoutProgress, 300s), 300s);
  EXPECT_EQ(patience.PauseAfter(FetchFailure::kWithoutProgress, 301s), std::nullopt);
}

TEST(FetchPatience, ALimitThatNeverEndsGetsTheUsualRetries) {
  FetchPatience patience(std::nullopt);
  EXPECT_EQ(PausesUntilGivenUp(patience, FetchFailure::kOutage, 300s), 5 * 300s);
}

TEST(FetchPatience, WithoutRetriesNoLimitIsWaitedForEvenAfterProgress) {
  EXPECT_EQ(FetchPatience(0).PauseAfter(FetchFailure::kAfterProgress, 1s), std::nullopt);
}

}  // namespace
}  // namespace kvasir
