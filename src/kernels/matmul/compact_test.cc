#include <gtest/gtest.h>

#include <cmath>
#include <string>
#include <vector>

#include "base/huge_buffer.h"
#include "base/rng.h"
#include "kernels/matmul/matmul.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/narrow_formats.h"
#include "kernels/weights/random_low_bits_for_test.h"

namespace kvasir {
namespace {

// The parameter is a type of GGUF files. The judge is the same matrix in wide panels.
class CompactPanelsTest : public testing::TestWithParam<uint32_t> {
 protected:
  // About 20,000 entries, so that nearly all of the largest code book occur.
  static constexpr uint32_t kRows = 5 * kPanelRows - 3, kCols = 2304;

  CompactPanelsTest() {
    compact_.book = CodeBookOf(file_.format, file_.narrow);
    for (PackedMatrix* matrix : {&wide_, &compact_}) {
      const HugeBuffer& panels = buffers_.emplace_back(*HugeBuffer::Allocate(PackedBytes(*matrix)));
      PackPanels(*matrix, file_.rows, {panels.data(), PackedBytes(*matrix)});
      matrix->bytes = panels.data();
    }
  }
  ~CompactPanelsTest() override { SetActiveIsa(isa_); }

  // The products skip some rows and a panel.
  void ExpectSameProducts(const std::vector<float>& values, Store store) const {
    const auto rows = static_cast<uint32_t>(values.size() / kCols);
    const HugeBuffer quantized = *HugeBuffer::Allocate(ActivationBytes(rows, kCols));
    const Activations x = {rows, kCols, values.data(), quantized.data()};
    const auto product = [&](const PackedMatrix& all) {
      const PackedMatrix w = MatrixRows(all, kPanelRows, kRows - kPanelRows);
      std::vector<float> out(size_t{rows} * kRows, 0.5F);
      QuantizeRows(values.data(), kCols, kCols, 0, rows, 0, x);
      MatMulPanels(w, x, 1, w.panel_count(), store, out.data(), kRows);
      return out;
    };
    SetActiveIsa(Isa::kScalar);
    const std::vector<float> expected = product(wide_);
    const StepRows long_step(kMinWideRows);
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      EXPECT_EQ(product(compact_), expected) << IsaName(isa) << ", " << rows << " rows";
    }
  }

  const Isa isa_ = ActiveIsa();
  Rng rng_{1};
  const LowBitMatrix file_ = RandomLowBitMatrix(GetParam(), kRows, kCols, Scales::kOrdinary, rng_);
  std::vector<HugeBuffer> buffers_;
  PackedMatrix wide_ = {file_.format, kRows, kCols};
  PackedMatrix compact_ = wide_;
};

INSTANTIATE_TEST_SUITE_P(LowBits, CompactPanelsTest, testing::ValuesIn(kLowBitGgufTypes));

TEST_P(CompactPanelsTest, TheyStayNearTheSizeInTheFile) {
  EXPECT_EQ(PackedPanelBytes(compact_) % 64, 0U);
  const size_t block_bytes =
      file_.narrow != nullptr ? file_.narrow->block_bytes : TraitsOf(file_.format).block_bytes;
  EXPECT_LE(PackedPanelBytes(compact_) * 100, kCols / 256 * block_bytes * kPanelRows * 112);
}

TEST_P(CompactPanelsTest, EveryRowHasTheValuesOfTheFile) {
  const size_t row_bytes = FileRowBytes(wide_.format, kCols);
  std::vector<float> expected(kCols), unpacked(kCols);
  for (uint32_t row = 0; row < kRows; ++row) {
    DequantizeRow(wide_.format, {&file_.rows[row * row_bytes], row_bytes}, expected);
    UnpackRow(compact_, row, unpacked);
    ASSERT_EQ(unpacked, expected) << row;
  }
}

TEST_P(CompactPanelsTest, ProductsHaveTheBitsOfWidePanelsOnEveryIsa) {
  for (const uint32_t rows : {1U, 2U, 3U, 4U, 5U, 14U}) {
    std::vector<float> values(size_t{rows} * kCols);
    for (float& value : values) value = rng_.Normal();
    ExpectSameProducts(values, Store::kAdd);
    ExpectSameProducts(values, Store::kAssign);
  }
}

// Each row has the signs of one row of weights, and only the largest activation codes. So its sums
// with that row are as large as they can be.
TEST_P(CompactPanelsTest, TheLargestSumsDoNotOverflow) {
  std::vector<float> values(size_t{2} * kCols);
  const std::span<float> first = std::span(values).first(kCols);
  for (uint32_t row = 2 * kPanelRows; row < kRows; row += 4) {
    UnpackRow(wide_, row, first);
    for (uint32_t col = 0; col < kCols; ++col) {
      first[col] = std::copysign(1.0F, first[col]);
      values[kCols + col] = -first[col];
    }
    ExpectSameProducts(values, Store::kAssign);
  }
}

TEST(CodeBookOf, OtherFormatsHaveNone) {
  EXPECT_EQ(CodeBookOf(WeightFormat::kQ2_K, nullptr), CodeBook::kNone);
  EXPECT_EQ(CodeBookOf(WeightFormat::kNVFP4, FindNarrowFormat(kNvfp4GgufType)), CodeBook::kNone);
}

}  // namespace
}  // namespace kvasir
