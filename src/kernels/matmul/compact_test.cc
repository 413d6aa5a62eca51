#include <gtest/gtest.h>

#include <cstring>
#include <string>
#include <vector>

#include "base/huge_buffer.h"
#include "base/rng.h"
#include "kernels/matmul/matmul.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/narrow_formats.h"
#include "kernels/weights/random_file_for_test.h"

namespace kvasir {
namespace {

// The parameter is a type of GGUF files. The judge is the same matrix in wide panels.
class CompactPanelsTest : public testing::TestWithParam<uint32_t> {
 protected:
  // About 20,000 entries, so that nearly all of the largest code book occur.
  static constexpr uint32_t kRows = 5 * kPanelRows - 3, kCols = 2304;

  CompactPanelsTest() {
    wide_.format = GetParam() == 18 ? WeightFormat::kIQ3_XXS : WeightFormat::kIQ3_S;
    if (narrow_ != nullptr) wide_.format = narrow_->wide;
    file_ = RandomFile(wide_.format, kRows, kCols, Scales::kOrdinary, rng_);
    stored_bytes_ = file_.size();
    if (narrow_ != nullptr) WidenRandomBlocks();
    compact_ = wide_;
    compact_.book = CodeBookOf(wide_.format, narrow_);
    for (PackedMatrix* matrix : {&wide_, &compact_}) {
      const HugeBuffer& panels = buffers_.emplace_back(*HugeBuffer::Allocate(PackedBytes(*matrix)));
      PackPanels(*matrix, file_, {panels.data(), PackedBytes(*matrix)});
      matrix->bytes = panels.data();
    }
  }
  ~CompactPanelsTest() override { SetActiveIsa(isa_); }

  // The blocks of file_ keep their scales, which are finite.
  void WidenRandomBlocks() {
    std::vector<std::byte> block(narrow_->block_bytes);
    const size_t wide_bytes = TraitsOf(wide_.format).block_bytes;
    for (size_t at = 0; at < file_.size(); at += wide_bytes) {
      for (std::byte& byte : block) byte = static_cast<std::byte>(rng_.Below(256));
      const uint16_t scale = RandomHalf(Scales::kOrdinary, rng_);
      WidenBlocks(*narrow_, block, {&file_[at], wide_bytes});
      std::memcpy(&file_[at], &scale, sizeof scale);
    }
    stored_bytes_ = file_.size() / wide_bytes * block.size();
  }

  const Isa isa_ = ActiveIsa();
  const NarrowFormat* const narrow_ = FindNarrowFormat(GetParam());
  Rng rng_{1};
  std::vector<std::byte> file_;
  size_t stored_bytes_ = 0;
  std::vector<HugeBuffer> buffers_;
  PackedMatrix wide_ = {.rows = kRows, .cols = kCols};
  PackedMatrix compact_;
};

INSTANTIATE_TEST_SUITE_P(LowBits, CompactPanelsTest, testing::Values(19, 29, 16, 17, 22, 18, 21));

TEST_P(CompactPanelsTest, TheyStayNearTheSizeInTheFile) {
  EXPECT_EQ(PackedPanelBytes(compact_) % 64, 0U);
  EXPECT_LE(PackedPanelBytes(compact_) * kRows * 100, stored_bytes_ * kPanelRows * 112);
}

TEST_P(CompactPanelsTest, EveryRowHasTheValuesOfTheFile) {
  const size_t row_bytes = FileRowBytes(wide_.format, kCols);
  std::vector<float> expected(kCols), unpacked(kCols);
  for (uint32_t row = 0; row < kRows; ++row) {
    DequantizeRow(wide_.format, {&file_[row * row_bytes], row_bytes}, expected);
    UnpackRow(compact_, row, unpacked);
    ASSERT_EQ(unpacked, expected) << row;
  }
}

// The products skip some rows and a panel, and are added to what `out` holds.
TEST_P(CompactPanelsTest, ProductsHaveTheBitsOfWidePanelsOnEveryIsa) {
  for (const uint32_t rows : {1U, 14U}) {
    std::vector<float> values(size_t{rows} * kCols);
    for (float& value : values) value = rng_.Normal();
    const HugeBuffer quantized = *HugeBuffer::Allocate(ActivationBytes(rows, kCols));
    const Activations x = {rows, kCols, values.data(), quantized.data()};
    const auto product = [&](const PackedMatrix& all) {
      const PackedMatrix w = MatrixRows(all, kPanelRows, kRows - kPanelRows);
      std::vector<float> out(size_t{rows} * kRows, 0.5F);
      QuantizeRows(values.data(), kCols, kCols, 0, rows, 0, x);
      MatMulPanels(w, x, 1, w.panel_count(), Store::kAdd, out.data(), kRows);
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
}

TEST(CodeBookOf, OtherFormatsHaveNone) {
  EXPECT_EQ(CodeBookOf(WeightFormat::kQ2_K, nullptr), CodeBook::kNone);
  EXPECT_EQ(CodeBookOf(WeightFormat::kNVFP4, FindNarrowFormat(kNvfp4GgufType)), CodeBook::kNone);
}

}  // namespace
}  // namespace kvasir
