#include "model/cpu/prefill_times.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

void AddPrefill(PrefillTimes& times, uint32_t begin, uint32_t end, uint64_t attention_percent) {
  StepProfile step;
  step.phases[static_cast<size_t>(StepPhase::kAttention)] = {attention_percent - 1, 1};
  step.phases[static_cast<size_t>(StepPhase::kDown)].work = 100 - attention_percent;
  for (uint32_t start = begin; start < end; start += 512) times.Add(start, 512, step);
}

TEST(PrefillTimes, OnlyALongPrefillWithOverAThirdInAttentionCounts) {
  PrefillTimes times;
  for (int i = 0; i < 10; ++i) AddPrefill(times, 0, 2048, 90);
  AddPrefill(times, 0, 16384, 33);
  EXPECT_FALSE(times.attention_dominated());
  AddPrefill(times, 1024, 5120, 34);  // Behind a cached prefix.
  EXPECT_TRUE(times.attention_dominated());
}

}  // namespace
}  // namespace kvasir
