#include "api/generate/saved_time.h"

#include <gtest/gtest.h>

#include <cstdint>

namespace kvasir {
namespace {

// At the initial rate, a token takes 1,000 microseconds.
constexpr StepCost::Options kSavedTimeModel = {
    .linear_macs = 1e6, .attention_macs = 0, .initial_macs_per_us = 1e3};

RequestSummary PromptWithHit(uint32_t cached, uint32_t computed, TimeUs prefill_us) {
  RequestSummary summary;
  summary.prompt_tokens = cached + computed;
  summary.cached_tokens = cached;
  summary.prefill_us = prefill_us;
  return summary;
}

TEST(EstimateSavedUs, IsThePrefillOfTheCachedTokensAtTheMeasuredRate) {
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 1e4, PromptWithHit(400, 20, 1)), 40'000);
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 1e2, PromptWithHit(400, 20, 1)), 4'000'000);
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 1e4, PromptWithHit(0, 20, 1)), 0);
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 0, PromptWithHit(400, 20, 1)), 0);
}

TEST(EstimateSavedUs, WithoutAMeasuredRateThePromptsOwnPrefillOnlyLowersTheGuess) {
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 1e3, PromptWithHit(400, 20, 2'000)), 40'000);
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 1e3, PromptWithHit(400, 1, 1'600)), 40'000);
  EXPECT_EQ(EstimateSavedUs(kSavedTimeModel, 1e3, PromptWithHit(400, 1, 9'000'000)), 400'000);
}

}  // namespace
}  // namespace kvasir
