#include "base/backoff.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

TEST(Backoff, DoublesUpToItsLimitAndBeginsAgainAfterASuccess) {
  Backoff backoff(/*first_us=*/10, /*max_us=*/35);
  EXPECT_FALSE(backoff.Pauses(0));
  for (const TimeUs pause_us : {10, 20, 35, 35}) {
    backoff.Fail(1000);
    EXPECT_TRUE(backoff.Pauses(1000 + pause_us - 1));
    EXPECT_FALSE(backoff.Pauses(1000 + pause_us));
  }
  backoff.Reset();
  EXPECT_FALSE(backoff.Pauses(1000));
  backoff.Fail(2000);
  EXPECT_EQ(backoff.until(), 2010);
}

}  // namespace
}  // namespace kvasir
