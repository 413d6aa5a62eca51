// The tests of src/model/cpu compare whole parts with the reference pass. These are about the ends of
// the range of floats, which random models do not reach.
#include "kernels/recurrent/recurrent.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <cstring>
#include <vector>

#include "base/rng.h"
#include "kernels/simd/isa.h"

namespace kvasir {
namespace {

// Calls `compute` with each instruction set, expects the same bits from all, and returns them.
template <typename Compute>
std::vector<float> SameOnEveryIsa(Compute compute) {
  const Isa before = ActiveIsa();
  std::vector<float> first = compute();
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    EXPECT_EQ(std::memcmp(compute().data(), first.data(), first.size() * sizeof(float)), 0)
        << IsaName(isa);
  }
  SetActiveIsa(before);
  return first;
}

TEST(RecurrentKernels, StepsAndDecaysAreAccurateForAllArguments) {
  constexpr size_t kCount = 1203;
  const auto argument = [](size_t i) { return static_cast<float>(i) * 0.125f - 75.0f; };
  const std::vector<float> results = SameOnEveryIsa([&] {
    std::vector<float> both(2 * kCount);
    for (size_t i = 0; i < kCount; ++i) both[i] = argument(i) - 1.0f;
    Decays(std::span(both).first(kCount), std::vector<float>(kCount, 1.0f),
           std::vector<float>(kCount, -2.0f), std::span(both).last(kCount));
    return both;
  });
  for (size_t i = 0; i < kCount; ++i) {
    const double step = std::log1p(std::exp(double{argument(i)}));
    EXPECT_NEAR(results[i], step, 5e-7 * step) << argument(i);
    const double decay = results[i] > 20.0f ? 0.0 : std::exp(-2.0 * results[i]);
    EXPECT_NEAR(results[kCount + i], decay, 5e-7 * decay) << argument(i);
  }
}

TEST(RecurrentKernels, ReplayingRepeatsAdvancingAlsoAmongSubnormalNumbers) {
  constexpr uint32_t kRows = 32, kTokens = 5;
  constexpr size_t kStride = 160;  // Key, query, value and update, then decay and strength.
  for (const UpdateRule rule : {UpdateRule::kAdd, UpdateRule::kDelta}) {
    for (const uint32_t cols : {16u, 32u}) {
      const std::vector<float> result = SameOnEveryIsa([&] {
        Rng rng(1);
        std::vector<float> tokens(kTokens * kStride);
        for (size_t i = 0; i < tokens.size(); ++i) {
          tokens[i] = static_cast<float>(rng.Uniform()) * (i % kStride / 32 == 2 ? 1e-38f : 0.5f);
        }
        std::vector<float> cells(size_t{kRows + kTokens} * cols);
        const StripUpdates updates = {tokens.data(), &tokens[128], &tokens[96], kStride};
        AdvanceStrip(rule, {cells.data(), kRows, cols}, updates,
                     {&tokens[32], &tokens[64], &tokens[129], kStride}, kTokens,
                     &cells[size_t{kRows} * cols], cols);
        std::vector<float> again(size_t{kRows} * cols, NAN);
        ReplayStrip(nullptr, updates, kTokens, {again.data(), kRows, cols});
        EXPECT_EQ(std::memcmp(again.data(), cells.data(), again.size() * sizeof(float)), 0);
        return cells;
      });
      EXPECT_EQ(std::fpclassify(result[0]), FP_SUBNORMAL);
    }
  }
}

TEST(RecurrentKernels, SettlingClearsOnlyTinyCells) {
  const std::vector<float> cells = SameOnEveryIsa([] {
    std::vector<float> values = {1e-45f, -1e-30f, 0x1.fp-65f, 0x1p-64f, -0x1p-64f, -3.0f, NAN};
    values.resize(size_t{16} * 16);
    SettleStrip({values.data(), 16, 16});
    return values;
  });
  EXPECT_EQ(std::vector<float>(cells.begin(), cells.begin() + 6),
            (std::vector<float>{0.0f, 0.0f, 0.0f, 0x1p-64f, -0x1p-64f, -3.0f}));
  EXPECT_TRUE(std::isnan(cells[6]));
}

}  // namespace
}  // namespace kvasir
