#include "kernels/rows/encoder_ops.h"

#include <gtest/gtest.h>

#include <cmath>
#include <vector>

#include "base/rng.h"
#include "kernels/simd/isa.h"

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

// The definition, for a tile of one row.
std::vector<double> TextAttentionInDouble(const TextTile& tile) {
  std::vector<double> out(tile.dim);
  double sum = 0;
  for (size_t key = tile.key_begin; key < tile.key_end; ++key) {
    double dot = 0;
    for (size_t c = 0; c < tile.dim; ++c) dot += double{tile.q[c]} * tile.k[key * tile.dim + c];
    const double weight =
        std::exp(dot / std::sqrt(tile.dim) + *(tile.bias - (key - tile.key_begin)));
    for (size_t c = 0; c < tile.dim; ++c) out[c] += weight * tile.v[key * tile.dim + c];
    sum += weight;
  }
  for (double& value : out) value /= sum;
  return out;
}

TEST(EncoderOps, TextAttentionIsAccurateAndHasTheSameBitsInAnyTileOnEveryInstructionSet) {
  constexpr size_t kKeys = 203, kFirst = 100, kRadius = 41;
  const Isa usual = ActiveIsa();
  Rng rng(1);
  const auto numbers = [&](size_t count) {
    std::vector<float> values(count);
    for (float& value : values) value = static_cast<float>(4 * rng.Uniform() - 2);
    return values;
  };
  std::vector<float> bias(2 * kKeys, -INFINITY);  // Distance 0 is at kKeys.
  std::ranges::copy(numbers(2 * kRadius + 1), &bias[kKeys - kRadius]);
  for (const size_t dim : {7, 32, 256}) {
    const std::vector<float> q = numbers(kTextTileRows * dim), k = numbers(kKeys * dim),
                             v = numbers(kKeys * dim);
    std::vector<float> alone(q.size()), together(q.size());
    for (size_t r = 0; r < kTextTileRows; ++r) {
      const TextTile tile = {&q[r * dim],
                             k.data(),
                             v.data(),
                             1,
                             dim,
                             kFirst + r - kRadius,
                             kFirst + r + kRadius + 1,
                             &bias[kKeys + kRadius],
                             &alone[r * dim],
                             dim};
      AttendInText(tile);
      const std::vector<double> exact = TextAttentionInDouble(tile);
      for (size_t c = 0; c < dim; ++c) EXPECT_NEAR(tile.out[c], exact[c], 1e-5);
    }
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      AttendInText({q.data(), k.data(), v.data(), kTextTileRows, dim, 0, kKeys,
                    &bias[kKeys + kFirst], together.data(), dim});
      EXPECT_EQ(together, alone) << IsaName(isa) << ", dim " << dim;
    }
  }
  SetActiveIsa(usual);
}

}  // namespace
}  // namespace kvasir
