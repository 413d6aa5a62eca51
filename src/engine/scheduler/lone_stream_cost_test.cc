#include "engine/scheduler/lone_stream_cost.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

// Each row takes 1 ms, after 4 ms for the weights.
TimeUs LoneStepUs(uint32_t rows) { return 4'000 + 1'000 * TimeUs{rows}; }

void StepWithUpToFourRows(LoneStreamCost& cost, uint32_t step_count) {
  for (uint32_t step = 0; step < step_count; ++step)
    cost.Observe(1 + step % 4, LoneStepUs(1 + step % 4));
}

TEST(LoneStreamCost, SizesThatWereNotMeasuredContinueTheTrend) {
  LoneStreamCost cost(/*assumed_row_share=*/0.1);
  cost.Observe(3, LoneStepUs(3));
  EXPECT_FALSE(cost.is_measured());
  cost.Observe(1, LoneStepUs(1));
  EXPECT_DOUBLE_EQ(cost.Predict(3), 6'000);
  cost.Observe(3, LoneStepUs(3));
  EXPECT_DOUBLE_EQ(cost.Predict(16), LoneStepUs(16));
}

TEST(LoneStreamCost, AllSizesFollowWhenTheContextChanges) {
  LoneStreamCost cost(0.1);
  StepWithUpToFourRows(cost, 12);
  for (int i = 0; i < 20; ++i) cost.Observe(1, 3'000);
  EXPECT_NEAR(cost.Predict(4) / cost.Predict(1), 8.0 / 5.0, 0.2);
}

TEST(LoneStreamCost, ASizeThatWasDisturbedOnceIsSoonTriedAgain) {
  LoneStreamCost cost(0.1);
  StepWithUpToFourRows(cost, 12);
  cost.Observe(5, 16'000);
  EXPECT_DOUBLE_EQ(cost.Predict(5), 16'000);
  StepWithUpToFourRows(cost, 120);
  EXPECT_NEAR(cost.Predict(5), LoneStepUs(5), 500);
}

// Each run of equal steps begins fast, and so multiplies the other sizes by more than 1.
TEST(LoneStreamCost, UnusedSizesDoNotRunAway) {
  LoneStreamCost cost(0.1);
  StepWithUpToFourRows(cost, 12);
  for (uint32_t run = 0; run < 20'000; ++run) {
    const uint32_t rows = 1 + run % 2;
    cost.Observe(rows, LoneStepUs(rows) * 9 / 10);
    for (int i = 0; i < 4; ++i) cost.Observe(rows, LoneStepUs(rows));
  }
  EXPECT_LT(cost.Predict(4), 1.5 * LoneStepUs(4));
}

}  // namespace
}  // namespace kvasir
