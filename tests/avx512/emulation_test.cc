#include <gtest/gtest.h>

#include "kernels/matmul/matmul.h"
#include "kernels/peak/table.h"
#include "kernels/simd/isa.h"

namespace kvasir {
namespace {

class EmulationTest : public testing::Test {
 protected:
  void SetUp() override {
    if (!__builtin_cpu_supports("avx2")) GTEST_SKIP() << "this processor lacks avx2";
  }
};

// Otherwise, the other tests of this program would skip AVX-512, and pass.
TEST_F(EmulationTest, Avx512AndAmxAreSupported) { EXPECT_EQ(SupportedIsas().back(), Isa::kAmx); }

TEST_F(EmulationTest, Avx512bwComputesStepsOfSeveralRowsAndAvx512AllOfThem) {
  for (const Isa isa : {Isa::kAvx512bw, Isa::kAvx512}) {
    SetActiveIsa(isa);
    const Isa in_short_steps = isa == Isa::kAvx512 ? isa : Isa::kAvx2;
    for (const uint32_t rows : {1U, 2U, 8U, 512U}) {
      const StepRows step(rows);
      EXPECT_EQ(StepIsa(), rows == 1 ? in_short_steps : isa) << rows;
    }
    EXPECT_EQ(StepIsa(), in_short_steps);
  }
}

TEST_F(EmulationTest, Avx512bwComputesASingleRowOnlyBehindALongText) {
  SetActiveIsa(Isa::kAvx512bw);
  for (const uint32_t f16_tokens : {0U, 4095U, 4096U, 100'000U}) {
    const StepRows step(1, f16_tokens);
    EXPECT_EQ(StepIsa(), f16_tokens < 4096 ? Isa::kAvx2 : Isa::kAvx512bw) << f16_tokens;
  }
}

uint32_t GrainWith(Isa isa, uint32_t panels, uint32_t rows, int workers) {
  SetActiveIsa(isa);
  return PanelGrain(WeightFormat::kQ4_K, panels, rows, workers);
}

TEST_F(EmulationTest, Avx512bwClaimsTwoPanelsForFewRowsUnlessWorkersWouldIdle) {
  for (const int workers : {1, 2, 16, 64}) {
    for (uint32_t panels = 1; panels < 1000; ++panels) {
      SCOPED_TRACE(testing::Message() << workers << " workers, " << panels << " panels");
      const bool has_many_panels = panels >= 8u * workers;
      for (uint32_t rows = 1; rows <= 12; ++rows) {
        const uint32_t grain = GrainWith(Isa::kAvx512bw, panels, rows, workers);
        if (rows > 1 && has_many_panels) {
          ASSERT_EQ(grain % 2, 0u) << rows;
        } else {
          ASSERT_EQ(grain, GrainWith(Isa::kAvx2, panels, rows, workers)) << rows;
        }
      }
    }
  }
}

// Each product is 3 * 5, and the result is one of 16 lanes. Each float sum converges to 1.
TEST_F(EmulationTest, ThePeakLoopsMultiplyAsOftenAsTheySay) {
  const PeakLoop& loop = kPeakAvx512.int8[0];
  EXPECT_EQ(static_cast<uint32_t>(loop.run(7) - loop.run(0)),
            static_cast<uint32_t>(7 * loop.macs / 16 * 15));
  const PeakLoop& lanes = kPeakAvx512bw.int8[0];
  EXPECT_EQ(static_cast<uint32_t>(lanes.run(7)), static_cast<uint32_t>(7 * lanes.macs / 16 * 15));
  EXPECT_EQ(kPeakAvx512.fp32.run(100), static_cast<uint64_t>(kPeakAvx512.fp32.macs / 16));
}

}  // namespace
}  // namespace kvasir
