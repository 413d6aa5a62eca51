// What sets R8 apart. matmul_test.cc and same_bits_test.cc treat it like every other format.
#include <gtest/gtest.h>

#include <bit>
#include <cmath>
#include <cstring>
#include <vector>

#include "base/huge_buffer.h"
#include "base/rng.h"
#include "kernels/matmul/matmul.h"
#include "kernels/rotated/layout.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/encoder.h"

namespace kvasir::rotated {
namespace {

using enum WeightFormat;

// S H y, by the definition of the matrices.
std::vector<float> Unrotated(const std::vector<float>& y) {
  std::vector<float> x(y.size());
  for (size_t i = 0; i < y.size(); ++i) {
    double sum = 0;
    for (size_t k = 0; k < y.size(); ++k) sum += std::popcount(i & k) % 2 == 0 ? y[k] : -y[k];
    x[i] = static_cast<float>(sum) * kSigns.of[i];
  }
  return x;
}

void AppendSpan(float scale, const std::vector<float>& codes, std::vector<std::byte>& file) {
  for (size_t k = 0; k < codes.size(); ++k) {
    const auto bytes = std::as_bytes(std::span(&scale, 1));
    if (k % 64 == 0) file.insert(file.end(), bytes.begin(), bytes.end());
    file.push_back(static_cast<std::byte>(static_cast<int>(codes[k])));
  }
}

std::vector<std::byte> Encoded(const std::vector<float>& weights) {
  std::vector<std::byte> file(FileRowBytes(kR8, weights.size()));
  EncodeRow(kR8, weights, file);
  return file;
}

// One output for one row, on which all instruction sets must agree.
float Product(const std::vector<std::byte>& file, const std::vector<float>& x) {
  PackedMatrix w = {kR8, 1, static_cast<uint32_t>(x.size())};
  const HugeBuffer packed = *HugeBuffer::Allocate(PackedBytes(w));
  PackPanels(kR8, file, 1, w.cols, 0, 1, packed.bytes());
  w.bytes = packed.data();
  const Isa active = ActiveIsa();
  const StepRows long_step(kMinWideRows);
  std::vector<float> results;
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    float& out = results.emplace_back();
    MatMulPanels(w, {1, w.cols, x.data()}, 0, 1, Store::kAssign, &out, 1);
    EXPECT_TRUE(out == results[0] || (std::isnan(out) && std::isnan(results[0]))) << IsaName(isa);
  }
  SetActiveIsa(active);
  return results[0];
}

double Dot(const std::vector<float>& a, const std::vector<float>& b) {
  double sum = 0;
  for (size_t k = 0; k < a.size(); ++k) sum += double{a[k]} * b[k];
  return sum;
}

TEST(R8Weights, ARowIsTheRotationOfItsSpans) {
  Rng rng(1);
  std::vector<std::byte> file;
  std::vector<float> expected;
  for (const int cols : {256, 256, 128, 64}) {
    std::vector<float> codes(cols);
    for (float& code : codes) code = static_cast<float>(rng.Below(63)) - 31;
    const float scale = rng.Normal();
    AppendSpan(scale, codes, file);
    for (const float value : Unrotated(codes)) expected.push_back(value * scale);
  }
  std::vector<float> row(expected.size());
  DequantizeRow(kR8, file, row);
  EXPECT_EQ(row, expected);
}

// Rounding codes with an RMS of 26 errs by 1.1 % on each side, so by 1.6 % of a typical product.
TEST(R8Weights, OutliersAndMeansDoNotRaiseTheError) {
  Rng rng(2);
  for (const uint32_t cols : {384u, 576u, 768u}) {
    for (const auto& [outlier, mean] : {std::pair(0.0f, 0.0f), {300.0f, 0.0f}, {0.0f, 5.0f}}) {
      double errors = 0, squares = 0;
      for (int i = 0; i < 100; ++i) {
        std::vector<float> w(cols), x(cols);
        for (float& value : w) value = rng.Normal();
        for (float& value : x) value = rng.Normal() + mean;
        x[rng.Below(cols)] += outlier;
        errors += std::pow(Product(Encoded(w), x) - Dot(w, x), 2);
        squares += Dot(x, x);
      }
      EXPECT_LT(std::sqrt(errors / squares), 0.021) << cols << " " << outlier << " " << mean;
    }
  }
}

// Parallel rows reach the bound of a lane, and few large codes reach that of neighbours.
TEST(R8Weights, ParallelRowsNeitherOverflowNorSaturate) {
  Rng rng(3);
  for (uint32_t count = 1; count <= 64; ++count) {
    for (const float spread : {0.0f, 0.02f, 1.0f}) {
      std::vector<float> y(256);
      for (size_t k = 0; k < y.size(); ++k) y[k] = k % 64 < count ? 1 + spread * rng.Normal() : 0;
      const std::vector<float> w = Unrotated(y);
      std::vector<float> x = w;
      EXPECT_NEAR(Product(Encoded(w), x) / Dot(w, x), 1, 0.03) << count;
      for (float& value : x) value = -value;
      EXPECT_NEAR(Product(Encoded(w), x) / Dot(w, x), 1, 0.03) << count;
    }
  }
}

TEST(R8Weights, ADamagedSpanIsNotANumber) {
  const std::vector<float> x = Unrotated(std::vector<float>(128, 1));
  std::vector<float> codes(128), row(128);
  codes[66] = codes[127] = 126;  // Exactly the limit of this lane.
  std::vector<std::byte> file;
  AppendSpan(1, codes, file);
  EXPECT_EQ(Product(file, x), 2 * 126 * 128);
  for (const size_t at : {68 + 4 + 3, 68}) {  // A code of that lane; the second copy of the scale.
    std::vector<std::byte> damaged = file;
    damaged[at] = std::byte{1};
    EXPECT_TRUE(std::isnan(Product(damaged, x)));
    DequantizeRow(kR8, damaged, row);
    EXPECT_TRUE(std::isnan(row[0]));
  }
}

TEST(R8Weights, ActivationsOutOfRangeAreZeroOrNotANumber) {
  const std::vector<std::byte> file = Encoded(std::vector<float>(64, 1));
  EXPECT_EQ(Product(file, std::vector<float>(64, 1e-20f)), 0);
  EXPECT_TRUE(std::isnan(Product(file, std::vector<float>(64, 1e20f))));
  EXPECT_TRUE(std::isnan(Product(file, std::vector<float>(64, 3e38f))));
}

}  // namespace
}  // namespace kvasir::rotated
