#include <gtest/gtest.h>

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
TEST_F(EmulationTest, Avx512IsSupported) { EXPECT_EQ(SupportedIsas().back(), Isa::kAvx512); }

// Each product is 3 * 5, and the result is one of 16 lanes. Each float sum converges to 1.
TEST_F(EmulationTest, ThePeakLoopsMultiplyAsOftenAsTheySay) {
  const PeakLoop& loop = kPeakAvx512.int8[0];
  EXPECT_EQ(static_cast<uint32_t>(loop.run(7) - loop.run(0)),
            static_cast<uint32_t>(7 * loop.macs / 16 * 15));
  EXPECT_EQ(kPeakAvx512.fp32.run(100), static_cast<uint64_t>(kPeakAvx512.fp32.macs / 16));
}

}  // namespace
}  // namespace kvasir
