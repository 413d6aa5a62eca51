#include "engine/scheduler/step_cost.h"

#include <gtest/gtest.h>

#include "base/rng.h"

namespace kvasir {
namespace {

constexpr double kLinear = 1e8;
constexpr double kAttention = 4e4;

// Steps of 256 rows at random depths on a machine where a row takes `a` microseconds and `b` more
// for each token before it, give or take a tenth.
double Learned(double a, double b, int steps, uint32_t most_depth) {
  StepCost model({kLinear, kAttention, 5e4});
  Rng rng(3);
  for (int i = 0; i < steps; ++i) {
    const uint32_t depth = static_cast<uint32_t>(rng.Below(most_depth + 1));
    const double pairs = 256.0 * depth + 256.0 * 255 / 2;
    const double noise = 0.9 + 0.2 * static_cast<double>(rng.Below(1001)) / 1000;
    model.ObservePrompts(model.Work(256, depth), 256,
                         static_cast<TimeUs>((a * 256 + b * pairs) * noise));
  }
  return model.depth_cost();
}

// Each row uses 8 of 256 experts, so 8 rows read 57.4 of them.
TEST(StepCostExperts, SmallStepsPayForTheExpertsThatTheyRead) {
  const StepCost dense({kLinear, 0.0, 5e4});
  const StepCost routed({kLinear, 0.0, 5e4, kLinear, 8.0 / 256});
  EXPECT_NEAR(routed.PredictDecode(8) / routed.PredictDecode(1), 57.4 / 8, 0.01);
  EXPECT_NEAR(routed.Work(8, 0) / routed.Work(1, 0), 57.4 / 8, 0.01);
  EXPECT_LT(routed.RowsWithin(1e5, 0, 512), dense.RowsWithin(1e5, 0, 512) / 4);
  EXPECT_EQ(routed.Work(512, 0), dense.Work(512, 0));
}

TEST(StepCostRate, TheFirstLargeStepReplacesTheAssumedRate) {
  for (const double assumed : {1e2, 1e8}) {
    StepCost cost({kLinear, 0.0, assumed});
    cost.ObservePrompts(cost.Work(4, 0), 4, 9'000);  // Such a step waits for memory.
    EXPECT_EQ(cost.macs_per_us(), assumed);
    cost.ObservePrompts(cost.Work(40, 0), 40, 40'000);
    EXPECT_DOUBLE_EQ(cost.MicrosecondsFor(cost.Work(100, 0)), 100'000);
    cost.ObserveLargeStep(cost.Work(40, 0), 3'600'000'000);  // The machine was suspended.
    EXPECT_LT(cost.MicrosecondsFor(cost.Work(100, 0)), 200'000);
  }
}

// A row takes 1 ms, and a step of up to eight streams 20 ms.
TEST(StepCostRate, ArithmeticThatStreamsLeaveIdleLowersTheOverheadOfAStep) {
  StepCost cost({kLinear, 0.0, 5e4});
  cost.ObserveLargeStep(cost.Work(100, 0), 100'000);
  for (int i = 0; i < 100; ++i) {
    cost.ObserveDecode(1, 20'000);
    cost.ObserveDecode(8, 20'000);
  }
  EXPECT_NEAR(cost.OverheadRows(1, cost.Work(1, 0)), 1 + 19 / 2.0, 0.01);
  EXPECT_NEAR(cost.OverheadRows(8, cost.Work(8, 0)), 8 + 12 / 2.0, 0.01);
  EXPECT_NEAR(cost.OverheadRows(8, cost.Work(50, 0)), 20, 0.01);
}

TEST(StepCostDecode, LearnsFromStepsOfHundredsOfRows) {
  const auto true_us = [](uint32_t rows) { return 2000.0 + 8 * rows; };
  StepCost cost({kLinear, kAttention, 5e4});
  for (int i = 0; i < 20; ++i) {
    for (const uint32_t rows : {1, 60, 130, 250, 500})
      cost.ObserveDecode(rows, static_cast<TimeUs>(true_us(rows)));
  }
  for (const uint32_t rows : {100, 200, 256, 400, 512}) {
    EXPECT_NEAR(cost.PredictDecode(rows), true_us(rows), 0.1 * true_us(rows)) << rows;
  }
}

TEST(StepCostDecode, PredictsLongContextsFromShortOnes) {
  // The KV of 64,000 tokens is as large as the weights.
  StepCost cost({.context_share = 1.0 / 64'000, .device = {4.8e6, 9.9e8}});
  cost.SetStreamContext(1);
  for (int i = 0; i < 20; ++i) cost.ObserveDecode(8, 2000);
  cost.SetStreamContext(8000);
  EXPECT_NEAR(cost.PredictDecode(8), 4000, 200);
}

TEST(StepCostDepth, StartsWithTheOptionsAndLearnsWhatIsMeasured) {
  const double assumed = kAttention / kLinear;
  EXPECT_DOUBLE_EQ(Learned(100, 0, 0, 0), assumed);
  for (const double ratio : {assumed / 4, assumed, assumed * 3}) {
    EXPECT_NEAR(Learned(100, 100 * ratio, 300, 8000), ratio, 0.15 * ratio);
    EXPECT_NEAR(Learned(1000, 1000 * ratio, 300, 8000), ratio, 0.15 * ratio) << "a slower machine";
  }
}

TEST(StepCostDepth, StepsThatAreAllAlikeSayLittle) {
  const double assumed = kAttention / kLinear;
  EXPECT_NEAR(Learned(100, 100 * assumed, 300, 0), assumed, 0.5 * assumed);
}

TEST(StepCostDepth, StaysNearWhatTheModelSuggests) {
  const double assumed = kAttention / kLinear;
  EXPECT_DOUBLE_EQ(Learned(100, 0, 300, 8000), assumed / 8);
  EXPECT_DOUBLE_EQ(Learned(0, 1, 300, 8000), assumed * 8);
  StepCost model({kLinear, kAttention, 5e4});
  model.ObservePrompts(1e12, 8, 1000);  // Too few rows.
  model.ObservePrompts(1e12, 512, 0);   // No time.
  EXPECT_DOUBLE_EQ(model.depth_cost(), assumed);
  StepCost flat({kLinear, 0, 5e4});
  flat.ObservePrompts(1e12, 512, 1000);
  EXPECT_DOUBLE_EQ(flat.depth_cost(), 0.0);
}

}  // namespace
}  // namespace kvasir
