#include "kernels/rows/encoder_ops.h"

#include <gtest/gtest.h>

#include <cmath>
#include <vector>

namespace kvasir {
namespace {

TEST(EncoderOps, TheExactGeluIsThatOfErf) {
  std::vector<float> x;
  for (int i = -12000; i <= 12000; ++i) x.push_back(static_cast<float>(i) / 1000);
  std::vector<float> out = x;
  Activate(EncoderActivation::kGelu, out);
  for (size_t i = 0; i < x.size(); ++i) {
    ASSERT_NEAR(out[i], x[i] / 2.0 * std::erfc(-x[i] / std::sqrt(2.0)),
                1e-6 * (1 + std::abs(x[i])));
  }
}

TEST(EncoderOps, LayerNormIgnoresALargeMean) {
  const std::vector<float> x = {999, 1000, 1001}, weight = {1, 1, 2};
  std::vector<float> out(3);
  LayerNorm(x, weight, 1.0f / 3, out);
  EXPECT_NEAR(out[0], -1, 1e-6);
  EXPECT_NEAR(out[1], 0, 1e-6);
  EXPECT_NEAR(out[2], 2, 1e-6);
}

}  // namespace
}  // namespace kvasir
