#include "kernels/matmul/matmul.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <cstring>
#include <iterator>
#include <limits>
#include <string>
#include <tuple>
#include <vector>

#include "base/rng.h"
#include "kernels/matmul/layout.h"
#include "kernels/matmul/pack.h"
#include "kernels/rows/row_ops.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/block.h"
#include "kernels/weights/random_file_for_test.h"

namespace kvasir {
namespace {

std::vector<WeightFormat> AllFormats() {
  std::vector<WeightFormat> formats;
  for (int i = 0; i < kWeightFormatCount; ++i) formats.push_back(static_cast<WeightFormat>(i));
  return formats;
}

// Bytes on a 64-byte boundary; the vector may not be moved into another once data() is used.
class AlignedBytes {
 public:
  explicit AlignedBytes(size_t size) : storage_(size + 64), size_(size) {}
  std::byte* data() {
    const uintptr_t address = reinterpret_cast<uintptr_t>(storage_.data());
    return storage_.data() + (64 - address % 64) % 64;
  }
  std::span<std::byte> bytes() { return {data(), size_}; }

 private:
  std::vector<std::byte> storage_;
  size_t size_;
};

class IsaRestorer {
 public:
  ~IsaRestorer() { SetActiveIsa(isa_); }

 private:
  Isa isa_ = ActiveIsa();
};

std::vector<float> RandomRows(uint32_t rows, uint32_t cols, Rng& rng) {
  std::vector<float> x(size_t{rows} * cols);
  for (float& v : x) v = rng.Normal();
  return x;
}

struct Packed {
  AlignedBytes bytes;
  PackedMatrix matrix;
};

Packed Pack(WeightFormat format, const std::vector<std::byte>& file, uint32_t rows, uint32_t cols) {
  PackedMatrix matrix{format, rows, cols, nullptr};
  Packed packed{AlignedBytes(matrix.panel_count() * PackedPanelBytes(format, cols)), matrix};
  PackPanels(format, file, rows, cols, 0, matrix.panel_count(), packed.bytes.bytes());
  packed.matrix.bytes = packed.bytes.data();
  return packed;
}

// Product of `rows` float rows with all panels on the active instruction set.
std::vector<float> Multiply(const PackedMatrix& w, const float* x, uint32_t rows) {
  AlignedBytes quantized(ActivationBytes(rows, w.cols));
  const Activations activations = Activations{rows, w.cols, x, quantized.data()}.OnlyFor(w);
  for (uint32_t r = 0; r < rows; ++r) QuantizeRow({x + size_t{r} * w.cols, w.cols}, r, activations);
  std::vector<float> out(size_t{rows} * w.rows, -77.0f);
  MatMulPanels(w, activations, 0, w.panel_count(), Store::kAssign, out.data(), w.rows);
  return out;
}

// The same, row block by row block, the last one first: each row once, or the sum would show it.
std::vector<float> MultiplyByRowBlocks(const PackedMatrix& w, const float* x, uint32_t rows) {
  AlignedBytes quantized(ActivationBytes(rows, w.cols));
  const Activations activations{rows, w.cols, x, quantized.data()};
  for (uint32_t r = 0; r < rows; ++r) QuantizeRow({x + size_t{r} * w.cols, w.cols}, r, activations);
  std::vector<float> out(size_t{rows} * w.rows);
  const uint32_t blocks = RowBlocks(rows, w.cols);
  EXPECT_GT(blocks, 1u);
  for (uint32_t block = blocks; block-- > 0;) {
    MatMulRowBlock(w, activations, block, 0, w.panel_count(), Store::kAdd, out.data(), w.rows);
  }
  return out;
}

// Weight row `row` as the products see it. Blocks are not rounded to float as UnpackRow's are.
std::vector<double> WeightRow(const PackedMatrix& w, uint32_t row) {
  std::vector<double> values(w.cols);
  if (InputFormOf(w.format) != InputForm::kBlocks) {
    std::vector<float> floats(w.cols);
    UnpackRow(w, row, floats);
    values.assign(floats.begin(), floats.end());
    return values;
  }
  for (uint32_t c = 0; c < w.cols; c += kBlockValues) {
    const WeightBlock block = ReadPackedBlock(w, row, c / kBlockValues);
    const BlockScales scales = ScalesOf(w.format, block);
    for (uint32_t i = 0; i < kBlockValues; ++i) {
      values[c + i] = double{scales.scale[i / 16]} * CodeValue(TraitsOf(w.format), block.q[i]) +
                      double{scales.min[i / 16]};
    }
  }
  return values;
}

// The definition of the product: sums in double of the exact weights and the quantized activations
// (float activations for F32, F16 and BF16).
std::vector<double> MultiplyReference(const PackedMatrix& w, const float* x, uint32_t rows) {
  AlignedBytes quantized(ActivationBytes(rows, w.cols));
  const Activations activations = Activations{rows, w.cols, x, quantized.data()}.OnlyFor(w);
  for (uint32_t r = 0; r < rows; ++r) QuantizeRow({x + size_t{r} * w.cols, w.cols}, r, activations);
  std::vector<double> out(size_t{rows} * w.rows);
  std::vector<std::vector<double>> inputs;
  for (uint32_t r = 0; r < rows; ++r) {
    inputs.push_back(ActivationRow(activations, r, InputFormOf(w.format)));
  }
  for (uint32_t o = 0; o < w.rows; ++o) {
    const std::vector<double> weights = WeightRow(w, o);
    for (uint32_t r = 0; r < rows; ++r) {
      double sum = 0;
      for (uint32_t c = 0; c < w.cols; ++c) sum += weights[c] * inputs[r][c];
      out[size_t{r} * w.rows + o] = sum;
    }
  }
  return out;
}

// About what the largest of some hundred outputs is, three deviations: where there are few outputs
// all of them may have cancelled by chance, and no float32 sum can be accurate relative to that.
double LargestExpected(const PackedMatrix& w, std::span<const float> x) {
  std::vector<float> weights(w.cols);
  UnpackRow(w, 0, weights);
  double sum = 0;
  for (uint32_t c = 0; c < w.cols; ++c) sum += double{weights[c]} * weights[c] * x[c] * x[c];
  return 3 * std::sqrt(sum);
}

bool SameBits(const std::vector<float>& a, const std::vector<float>& b) {
  return a.size() == b.size() && std::memcmp(a.data(), b.data(), a.size() * sizeof(float)) == 0;
}

class MatMulFormatTest : public testing::TestWithParam<WeightFormat> {
 protected:
  // Widths that the format allows.
  std::vector<uint32_t> Widths() const {
    // Up to several chunks, which end at a header or in the middle between two.
    if (TraitsOf(GetParam()).block_values == 256) return {256, 512, 1280, 1536, 2304, 2560, 4096};
    if (TraitsOf(GetParam()).block_values == 64) return {64, 256, 576, 704, 1152, 4160};
    return {32, 64, 96, 256, 576, 672, 1344, 1536, 4096};
  }

 private:
  IsaRestorer restorer_;
};

TEST_P(MatMulFormatTest, UnpackRowEqualsDequantizeRow) {
  Rng rng(1);
  for (const uint32_t cols : Widths()) {
    for (const Scales scales :
         {Scales::kOrdinary, Scales::kSubnormal, Scales::kLarge, Scales::kZero}) {
      const uint32_t rows = 19;
      const std::vector<std::byte> file = RandomFile(GetParam(), rows, cols, scales, rng);
      const Packed packed = Pack(GetParam(), file, rows, cols);
      const size_t row_bytes = FileRowBytes(GetParam(), cols);
      for (uint32_t r = 0; r < rows; ++r) {
        std::vector<float> expected(cols);
        std::vector<float> actual(cols);
        DequantizeRow(GetParam(), std::span(file).subspan(r * row_bytes, row_bytes), expected);
        UnpackRow(packed.matrix, r, actual);
        ASSERT_TRUE(SameBits(actual, expected)) << "cols " << cols << " row " << r;
      }
    }
  }
}

TEST_P(MatMulFormatTest, PackingHardlyGrows) {
  const size_t file_bytes = FileRowBytes(GetParam(), 2048) * kPanelRows;
  const size_t packed_bytes = PackedPanelBytes(GetParam(), 2048);
  EXPECT_EQ(packed_bytes % 64, 0u);
  const double growth = static_cast<double>(packed_bytes) / static_cast<double>(file_bytes);
  switch (GetParam()) {
    case WeightFormat::kQ4_K:
    case WeightFormat::kQ5_K:
    case WeightFormat::kQ6_K:
    case WeightFormat::kNVFP4:
    case WeightFormat::kIQ_WIDE:
      EXPECT_LE(growth, 1.03);
      break;
    case WeightFormat::kQ3_K:   // Its 6-bit scales take a byte.
    case WeightFormat::kMXFP4:  // Its 8-bit scales take two.
      EXPECT_LE(growth, 1.06);
      break;
    case WeightFormat::kIQ4_XS:  // Every line of codes is aligned.
      EXPECT_LE(growth, 1.09);
      break;
    case WeightFormat::kQ2_0:  // Each 32-block has the scale.
      EXPECT_LE(growth, 1.12);
      break;
    case WeightFormat::kIQ3_XXS:  // These two have the panels of IQ4_XS.
      EXPECT_LE(growth, 1.52);
      break;
    case WeightFormat::kIQ3_S:
      EXPECT_LE(growth, 1.35);
      break;
    case WeightFormat::kR8:  // Panels do not repeat the scale of a span.
      EXPECT_LE(growth, 0.96);
      break;
    default:
      EXPECT_EQ(packed_bytes, file_bytes);
  }
}

TEST_P(MatMulFormatTest, PackingRangesTouchTheirPanelsOnly) {
  Rng rng(2);
  const uint32_t rows = 40, cols = 256;
  const std::vector<std::byte> file = RandomFile(GetParam(), rows, cols, Scales::kOrdinary, rng);
  Packed whole = Pack(GetParam(), file, rows, cols);
  const size_t panel_bytes = PackedPanelBytes(GetParam(), cols);
  AlignedBytes part(3 * panel_bytes);
  std::fill(part.bytes().begin(), part.bytes().end(), std::byte{0xAB});
  PackPanels(GetParam(), file, rows, cols, 1, 2, part.bytes());
  for (size_t i = 0; i < panel_bytes; ++i) {
    ASSERT_EQ(part.data()[i], std::byte{0xAB});
    ASSERT_EQ(part.data()[2 * panel_bytes + i], std::byte{0xAB});
  }
  EXPECT_EQ(std::memcmp(part.data() + panel_bytes, whole.bytes.data() + panel_bytes, panel_bytes),
            0);
}

// The accuracy bound, and the same bits from every instruction set.
TEST_P(MatMulFormatTest, MatchesReferenceOnEveryIsa) {
  Rng rng(3);
  for (const uint32_t cols : Widths()) {
    for (const auto& [out_rows, rows] :
         {std::tuple(1u, 1u), std::tuple(15u, 3u), std::tuple(16u, 8u), std::tuple(17u, 17u),
          std::tuple(40u, 33u)}) {
      const std::vector<std::byte> file =
          RandomFile(GetParam(), out_rows, cols, Scales::kOrdinary, rng);
      const Packed packed = Pack(GetParam(), file, out_rows, cols);
      const std::vector<float> x = RandomRows(rows, cols, rng);
      const std::vector<double> expected = MultiplyReference(packed.matrix, x.data(), rows);
      std::vector<float> first;
      for (const Isa isa : SupportedIsas()) {
        SCOPED_TRACE(testing::Message() << IsaName(isa) << " cols " << cols << " out_rows "
                                        << out_rows << " rows " << rows);
        SetActiveIsa(isa);
        const std::vector<float> actual = Multiply(packed.matrix, x.data(), rows);
        double max_error = 0;
        double max_out = LargestExpected(packed.matrix, x);
        for (size_t i = 0; i < actual.size(); ++i) {
          max_error = std::max(max_error, std::fabs(actual[i] - expected[i]));
          max_out = std::max(max_out, std::fabs(expected[i]));
        }
        ASSERT_LE(max_error, 1e-6 * max_out);
        if (first.empty()) first = actual;
        ASSERT_TRUE(SameBits(actual, first));
      }
    }
  }
}

// Two runs of panels in each stream and some left over, the last one in part.
TEST_P(MatMulFormatTest, PanelsSideBySideGiveTheBitsOfThePortableCode) {
  const StepRows long_step(kMinWideRows);
  Rng rng(10);
  const uint32_t out_rows = 11 * kPanelRows - 3;
  // The wide tiles over packed weights leave an odd number of 32-blocks to other kernels.
  for (const uint32_t cols : {512u, WholeBlocks(GetParam(), 160)}) {
    const std::vector<std::byte> file =
        RandomFile(GetParam(), out_rows, cols, Scales::kOrdinary, rng);
    for (const uint32_t some_rows : {out_rows, 4 * kPanelRows - 1}) {
      const std::vector<std::byte> some(file.data(),
                                        file.data() + some_rows * FileRowBytes(GetParam(), cols));
      const Packed packed = Pack(GetParam(), some, some_rows, cols);
      for (uint32_t rows = 1; rows <= 9; ++rows) {
        const std::vector<float> x = RandomRows(rows, cols, rng);
        SetActiveIsa(Isa::kScalar);
        const std::vector<float> expected = Multiply(packed.matrix, x.data(), rows);
        for (const Isa isa : SupportedIsas()) {
          SetActiveIsa(isa);
          EXPECT_TRUE(SameBits(Multiply(packed.matrix, x.data(), rows), expected))
              << IsaName(isa) << " rows " << rows << " cols " << cols;
        }
      }
    }
  }
}

// The kernel of row_signs.h: every width of a sweep and of its tiles, several sweeps, an odd number
// of blocks, and the rows on both sides of each limit. It adds, and begins behind the first panel.
TEST(MatMul, SweepsOfQ8GiveTheBitsOfThePortableCode) {
  const IsaRestorer restorer;
  Rng rng(12);
  const uint32_t out_rows = 19 * kPanelRows - 5, cols = 96, stride = out_rows + 3;
  const Packed packed =
      Pack(WeightFormat::kQ8_0,
           RandomFile(WeightFormat::kQ8_0, out_rows, cols, Scales::kOrdinary, rng), out_rows, cols);
  for (const uint32_t rows : {2u, 3u, 4u, 5u, 8u, 9u, 13u, 25u, 48u, 49u, 64u, 65u}) {
    const std::vector<float> x = RandomRows(rows, cols, rng);
    const auto multiply = [&](Isa isa, uint32_t step_rows, uint32_t first_panel) {
      SetActiveIsa(isa);
      const StepRows step(step_rows);
      AlignedBytes quantized(ActivationBytes(rows, cols));
      const Activations input{rows, cols, x.data(), quantized.data()};
      QuantizeRows(x.data(), cols, cols, 0, rows, 0, input);
      std::vector<float> out(size_t{rows} * stride, 0.5f);
      MatMulPanels(packed.matrix, input, first_panel, 19, Store::kAdd, out.data(), stride);
      return out;
    };
    for (const uint32_t panels : {3u, 4u, 5u, 6u, 7u, 8u, 9u, 18u}) {
      const std::vector<float> expected = multiply(Isa::kScalar, rows, 19 - panels);
      for (const Isa isa : SupportedIsas()) {
        // In a long step, the few rows of an expert or of the head get the wide registers too.
        for (const uint32_t step_rows : {rows, std::max(rows, kMinWideRows)}) {
          EXPECT_TRUE(SameBits(multiply(isa, step_rows, 19 - panels), expected))
              << IsaName(isa) << ", " << rows << " rows, " << panels << " panels";
        }
      }
    }
  }
}

TEST(PanelGrain, SweepsLeaveEachWorkerSeveralClaims) {
  const IsaRestorer restorer;
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    for (const int workers : {1, 2, 8, 16, 64}) {
      for (uint32_t panels = 1; panels < 1000; ++panels) {
        const uint32_t grain = PanelGrain(WeightFormat::kQ8_0, panels, 16, workers);
        if (grain == PanelGrain(WeightFormat::kQ4_0, panels, 16, workers)) continue;
        ASSERT_GE(panels / grain, 3u * workers) << IsaName(isa) << ", " << panels << " panels";
      }
    }
  }
}

// Equal codes times activations of the largest magnitude fill a sum of 16 bits to its end.
TEST_P(MatMulFormatTest, TheLargestIntegerSumsAreExact) {
  // These bytes exceed the limits of R8, which has a test of its own.
  if (InputFormOf(GetParam()) != InputForm::kBlocks) return;
  const uint32_t out_rows = 4 * kPanelRows, cols = 256;  // Enough for a sweep of Q8_0.
  const size_t block_bytes = TraitsOf(GetParam()).block_bytes;
  std::vector<std::byte> file(out_rows * FileRowBytes(GetParam(), cols));
  for (size_t at = 0; at < file.size(); ++at) {
    // Each panel has the 16 bytes with equal nibbles, but the last one has the extremes of int8.
    const size_t row = at / (file.size() / out_rows);
    file[at] = static_cast<std::byte>(row < 3 * kPanelRows ? row % 16 * 0x11 : 0x7F + row % 2);
  }
  for (size_t block = 0; block < file.size(); block += block_bytes) {
    const uint16_t one = HalfFromFloat(1.0f);
    for (const uint32_t offset : HalfOffsets(GetParam()))
      std::memcpy(&file[block + offset], &one, 2);
    if (GetParam() == WeightFormat::kMXFP4) file[block] = std::byte{128};
    if (GetParam() == WeightFormat::kNVFP4) file[block + 3] = std::byte{0x3F};
  }
  const Packed packed = Pack(GetParam(), file, out_rows, cols);
  std::vector<float> x;
  for (uint32_t signs = 0; signs < 25; ++signs) {
    for (uint32_t c = 0; c < cols; ++c) x.push_back((signs >> c % 4 & 1) != 0 ? -1.0f : 1.0f);
  }
  const StepRows long_step(kMinWideRows);
  for (const uint32_t rows : {4u, 16u, 25u}) {
    SetActiveIsa(Isa::kScalar);
    const std::vector<float> expected = Multiply(packed.matrix, x.data(), rows);
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      EXPECT_TRUE(SameBits(Multiply(packed.matrix, x.data(), rows), expected)) << IsaName(isa);
    }
  }
}

// 762 * 43 is the last such product that fits into 16 bits.
TEST(MatMul, Iq2IsExactOnBothSidesOfTheLimitOfShortSums) {
  const IsaRestorer restorer;
  std::vector<std::byte> file(FileRowBytes(WeightFormat::kIQ_WIDE, 256), std::byte{0x22});
  const Packed packed = Pack(WeightFormat::kIQ_WIDE, file, 1, 256);
  const StepRows long_step(kMinWideRows);
  for (const uint32_t rows : {1u, 4u, 8u, 9u}) {
    for (const size_t lane : {0u, 2u, 16u, 18u}) {
      for (const float beyond : {0.0f, 1.0f}) {
        std::vector<float> x(size_t{rows} * 256);
        float* const own = &x[x.size() - 32 + lane];
        own[0] = own[1] = own[4] = own[5] = own[8] = own[9] = 127;
        own[13] = beyond;
        const double expected = MultiplyReference(packed.matrix, x.data(), rows).back();
        for (const Isa isa : SupportedIsas()) {
          SetActiveIsa(isa);
          EXPECT_NEAR(Multiply(packed.matrix, x.data(), rows).back(), expected, 1e-6 * expected)
              << IsaName(isa);
        }
      }
    }
  }
}

// A row's result does not depend on how many rows there are: all tile sizes, direct and expanded.
TEST_P(MatMulFormatTest, RowsDoNotDependOnTheirBatch) {
  const StepRows long_step(kMinWideRows);
  Rng rng(4);
  const uint32_t out_rows = 40, cols = 1024, rows = 67;
  const std::vector<std::byte> file =
      RandomFile(GetParam(), out_rows, cols, Scales::kOrdinary, rng);
  const Packed packed = Pack(GetParam(), file, out_rows, cols);
  const std::vector<float> x = RandomRows(rows, cols, rng);
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    const std::vector<float> all = Multiply(packed.matrix, x.data(), rows);
    for (const uint32_t batch : {1u, 2u, 3u, 4u, 5u, 6u, 7u, 8u, 9u, 13u, 17u, 34u}) {
      const uint32_t start = rows - batch;
      const std::vector<float> some =
          Multiply(packed.matrix, x.data() + size_t{start} * cols, batch);
      ASSERT_EQ(std::memcmp(some.data(), all.data() + size_t{start} * out_rows, some.size() * 4), 0)
          << IsaName(isa) << " batch " << batch;
    }
  }
}

// More rows than one row block has, and more k than one chunk: blocking is invisible too, and row
// blocks one by one make the whole.
TEST_P(MatMulFormatTest, RowsDoNotDependOnBlocking) {
  Rng rng(9);
  const uint32_t out_rows = 20, cols = 1280, rows = 523;
  const std::vector<std::byte> file =
      RandomFile(GetParam(), out_rows, cols, Scales::kOrdinary, rng);
  const Packed packed = Pack(GetParam(), file, out_rows, cols);
  const std::vector<float> x = RandomRows(rows, cols, rng);
  std::vector<float> first;
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    const std::vector<float> all = Multiply(packed.matrix, x.data(), rows);
    if (first.empty()) first = all;
    ASSERT_TRUE(SameBits(all, first)) << IsaName(isa);
    ASSERT_TRUE(SameBits(MultiplyByRowBlocks(packed.matrix, x.data(), rows), first))
        << IsaName(isa);
    for (uint32_t row = 0; row < rows; row += 19) {
      const std::vector<float> one = Multiply(packed.matrix, x.data() + size_t{row} * cols, 1);
      ASSERT_EQ(std::memcmp(one.data(), all.data() + size_t{row} * out_rows, one.size() * 4), 0)
          << IsaName(isa) << " row " << row;
    }
  }
}

TEST_P(MatMulFormatTest, PanelRangesAndStore) {
  const StepRows long_step(kMinWideRows);
  Rng rng(5);
  const uint32_t out_rows = 55, cols = 256, stride = 61;
  const std::vector<std::byte> file =
      RandomFile(GetParam(), out_rows, cols, Scales::kOrdinary, rng);
  const Packed packed = Pack(GetParam(), file, out_rows, cols);
  for (const uint32_t rows : {4u, 11u, 33u}) {
    const std::vector<float> x = RandomRows(rows, cols, rng);
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      const std::vector<float> all = Multiply(packed.matrix, x.data(), rows);
      AlignedBytes quantized(ActivationBytes(rows, cols));
      const Activations activations{rows, cols, x.data(), quantized.data()};
      for (uint32_t r = rows; r-- > 0;) {
        QuantizeRow({x.data() + size_t{r} * cols, cols}, r, activations);
      }
      // One float before the start: out is unaligned. 0.5 everywhere shows what is written.
      std::vector<float> out(size_t{rows} * stride + 1, 0.5f);
      MatMulPanels(packed.matrix, activations, 1, 2, Store::kAssign, out.data() + 1, stride);
      MatMulPanels(packed.matrix, activations, 2, 4, Store::kAdd, out.data() + 1, stride);
      MatMulPanels(packed.matrix, activations, 0, 0, Store::kAdd, out.data() + 1, stride);
      ASSERT_EQ(out[0], 0.5f);
      for (uint32_t r = 0; r < rows; ++r) {
        for (uint32_t o = 0; o < stride; ++o) {
          const float result = o < out_rows ? all[size_t{r} * out_rows + o] : 0.0f;
          const float expected = o >= 16 && o < 32 ? result : o >= 32 ? 0.5f + result : 0.5f;
          ASSERT_EQ(out[size_t{r} * stride + o + 1], expected)
              << IsaName(isa) << " row " << r << " out " << o;
        }
      }
    }
  }
}

TEST_P(MatMulFormatTest, ExtremeValues) {
  Rng rng(6);
  const uint32_t out_rows = 24, cols = 256, rows = 9;
  for (const Scales scales : {Scales::kSubnormal, Scales::kLarge, Scales::kZero}) {
    const std::vector<std::byte> file = RandomFile(GetParam(), out_rows, cols, scales, rng);
    const Packed packed = Pack(GetParam(), file, out_rows, cols);
    std::vector<float> x = RandomRows(rows, cols, rng);
    for (uint32_t c = 0; c < cols; ++c) {
      x[0 * cols + c] = 0.0f;
      x[1 * cols + c] *= 1e-30f;
      x[2 * cols + c] *= GetParam() == WeightFormat::kR8 ? 1e15f : 1e20f;  // R8 squares them.
      x[3 * cols + c] *= 1e-42f;                                           // Subnormal.
      x[4 * cols + c] = c % 2 == 0 ? 1.0f : -1.0f;
    }
    const std::vector<double> expected = MultiplyReference(packed.matrix, x.data(), rows);
    std::vector<float> first;
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      const std::vector<float> actual = Multiply(packed.matrix, x.data(), rows);
      if (first.empty()) first = actual;
      ASSERT_TRUE(SameBits(actual, first)) << IsaName(isa);
    }
    for (uint32_t r = 0; r < rows; ++r) {
      double max_error = 0;
      double max_out = 0;
      for (uint32_t o = 0; o < out_rows; ++o) {
        const size_t i = size_t{r} * out_rows + o;
        max_error = std::max(max_error, std::fabs(first[i] - expected[i]));
        max_out = std::max(max_out, std::fabs(expected[i]));
      }
      EXPECT_LE(max_error, 1e-6 * max_out + 1e-37) << "row " << r;
    }
  }
}

// Each row block reads all weights again.
TEST(RowBlocks, APromptPassesTheWidestMatricesAtMostTwice) {
  const IsaRestorer restorer;
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    EXPECT_LE(RowBlocks(512, 14336), 2u) << IsaName(isa);
    EXPECT_EQ(RowBlocks(256, 53248), 1u) << IsaName(isa);
  }
}

// A row quantized in pieces, in any order, is the row quantized at once.
// Units of all row blocks are shared out without a gap, whatever the claims.
TEST(ForRowBlocks, EveryPanelOfEveryBlockOnce) {
  for (const uint32_t panels : {1u, 2u, 5u, 36u}) {
    for (const uint32_t grain : {1u, 2u, 7u, 100u}) {
      std::vector<int> seen(size_t{panels} * 3);
      for (uint32_t begin = 0; begin < panels * 3; begin += grain) {
        const uint32_t end = std::min(begin + grain, panels * 3);
        ForRowBlocks(panels, begin, end, [&](uint32_t block, uint32_t from, uint32_t to) {
          ASSERT_LT(from, to);
          ASSERT_LE(to, panels);
          for (uint32_t panel = from; panel < to; ++panel) ++seen.at(block * panels + panel);
        });
      }
      EXPECT_EQ(std::count(seen.begin(), seen.end(), 1), panels * 3) << panels << " by " << grain;
    }
  }
}

TEST(QuantizeBlocksTest, PiecesMakeTheRow) {
  const IsaRestorer restorer;
  Rng rng(8);
  const uint32_t cols = 320, rows = 17;
  const std::vector<float> x = RandomRows(rows, cols, rng);
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    AlignedBytes whole(ActivationBytes(rows, cols));
    AlignedBytes pieces(ActivationBytes(rows, cols));
    for (uint32_t r = 0; r < rows; ++r) {
      const std::span<const float> row(&x[size_t{r} * cols], cols);
      QuantizeRow(row, r, {rows, cols, nullptr, whole.data()});
      for (const auto& [first, count] : {std::pair(7u, 3u), {0u, 1u}, {1u, 6u}}) {
        QuantizeBlocks(row.subspan(first * 32, count * 32), r, first,
                       {rows, cols, nullptr, pieces.data()});
      }
    }
    EXPECT_EQ(std::memcmp(whole.data(), pieces.data(), whole.bytes().size()), 0) << IsaName(isa);
  }
}

// A NaN or an infinity spoils its own row, visibly, and no other.
TEST_P(MatMulFormatTest, NonFiniteActivationsStayInTheirRow) {
  Rng rng(7);
  const uint32_t out_rows = 20, cols = 256, rows = 4;
  const std::vector<std::byte> file =
      RandomFile(GetParam(), out_rows, cols, Scales::kOrdinary, rng);
  const Packed packed = Pack(GetParam(), file, out_rows, cols);
  std::vector<float> x = RandomRows(rows, cols, rng);
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    const std::vector<float> clean = Multiply(packed.matrix, x.data(), rows);
    std::vector<float> dirty = x;
    dirty[0 * cols + 77] = std::numeric_limits<float>::quiet_NaN();
    dirty[2 * cols + 5] = -std::numeric_limits<float>::infinity();
    const std::vector<float> out = Multiply(packed.matrix, dirty.data(), rows);
    for (uint32_t r = 0; r < rows; ++r) {
      for (uint32_t o = 0; o < out_rows; ++o) {
        const float value = out[size_t{r} * out_rows + o];
        if (r % 2 == 0) {
          ASSERT_FALSE(std::isfinite(value)) << IsaName(isa);
        } else {
          ASSERT_EQ(value, clean[size_t{r} * out_rows + o]) << IsaName(isa);
        }
      }
    }
  }
}

INSTANTIATE_TEST_SUITE_P(All, MatMulFormatTest, testing::ValuesIn(AllFormats()),
                         [](const testing::TestParamInfo<WeightFormat>& param) {
                           return std::string(TraitsOf(param.param).name);
                         });

// A matrix small enough to compute by hand: Q8_0 weights 1..32 times scale 0.5, activations whose
// largest value is 127, so that their codes are the values themselves.
TEST(MatMul, ByHand) {
  std::vector<std::byte> file(34);
  const uint16_t half = 0x3800;
  std::memcpy(file.data(), &half, 2);
  for (int i = 0; i < 32; ++i) file[2 + i] = static_cast<std::byte>(i + 1);
  const Packed packed = Pack(WeightFormat::kQ8_0, file, 1, 32);
  std::vector<float> x(32, 1.0f);
  x[31] = -127.0f;
  // 0.5 * (1 + ... + 31 - 127 * 32)
  EXPECT_EQ(Multiply(packed.matrix, x.data(), 1)[0], 0.5f * (496 - 4064));
}

// Turns records into those of AVX2, by the definition in layout.h.
void WritePairSlots(std::span<std::byte> records) {
  for (size_t at = 0; at < records.size(); at += matmul::kRecordBytes) {
    int16_t slots[3][2] = {};
    for (size_t k = 0; k < 32; ++k) {
      const auto code = static_cast<int8_t>(records[at + k]);
      slots[0][k % 4 / 2] = static_cast<int16_t>(slots[0][k % 4 / 2] - 16 * code);
      slots[1 + k / 16][k % 4 / 2] = static_cast<int16_t>(slots[1 + k / 16][k % 4 / 2] - 32 * code);
    }
    std::memcpy(&records[at + matmul::kSlotPairs16], slots, sizeof slots);
  }
}

TEST(QuantizeRow, SameBytesOnEveryIsaHalvesToEven) {
  const IsaRestorer restorer;
  Rng rng(8);
  const uint32_t cols = 576;
  for (const uint32_t rows : {1u, 5u, 9u}) {
    std::vector<float> x = RandomRows(rows, cols, rng);
    // Scale 1 in row 0's first block: codes are the values rounded, halves to even.
    const float halves[6] = {127.0f, 0.5f, 1.5f, -2.5f, -0.5f, 126.5f};
    const int8_t codes[6] = {127, 0, 2, -2, 0, 126};
    std::memcpy(x.data(), halves, sizeof(halves));
    for (uint32_t c = 64; c < 96; ++c) x[c] *= 1e-38f;
    x[100] = std::numeric_limits<float>::infinity();
    AlignedBytes first(ActivationBytes(rows, cols));
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      AlignedBytes bytes(ActivationBytes(rows, cols));
      const Activations activations{rows, cols, x.data(), bytes.data()};
      for (uint32_t r = 0; r < rows; ++r)
        QuantizeRow({x.data() + size_t{r} * cols, cols}, r, activations);
      EXPECT_EQ(std::memcmp(bytes.data(), codes, sizeof(codes)), 0) << IsaName(isa);
      if (isa == Isa::kScalar) std::memcpy(first.data(), bytes.data(), bytes.bytes().size());
      std::vector<std::byte> expected(first.bytes().begin(), first.bytes().end());
      if (isa == Isa::kAvx2 || isa == Isa::kAvx512bw) WritePairSlots(expected);
      EXPECT_EQ(std::memcmp(bytes.data(), expected.data(), expected.size()), 0) << IsaName(isa);
    }
  }
}

// An adapter's B has a few columns, and its A one long panel. The judge is the stated order of sums.
TEST(MatMul, NarrowAndLoneFloatPanelsKeepTheOrderOfSums) {
  const IsaRestorer restorer;
  Rng rng(14);
  for (const auto& [outputs, cols] :
       {std::pair{150U, 4U}, {150U, 16U}, {70U, 44U}, {16U, 160U}, {20U, 4320U}}) {
    const Packed w =
        Pack(WeightFormat::kBF16,
             RandomFile(WeightFormat::kBF16, outputs, cols, Scales::kOrdinary, rng), outputs, cols);
    const std::vector<float> x = RandomRows(26, cols, rng);
    for (const uint32_t rows : {1U, 3U, 26U}) {
      std::vector<float> expected(size_t{rows} * outputs), weights(cols);
      for (uint32_t i = 0; i < expected.size(); ++i) {
        UnpackRow(w.matrix, i % outputs, weights);
        for (uint32_t first = 0; first < cols; first += 32) {
          float sum = 0;
          for (uint32_t k = first; k < std::min(first + 32, cols); ++k) {
            sum = std::fma(weights[k], x[i / outputs * cols + k], sum);
          }
          expected[i] += sum;
        }
      }
      for (const Isa isa : SupportedIsas()) {
        SetActiveIsa(isa);
        std::vector<float> out(expected.size());
        MatMulPanels(w.matrix, {rows, cols, x.data()}, 0, w.matrix.panel_count(), Store::kAssign,
                     out.data(), outputs);
        EXPECT_TRUE(SameBits(out, expected)) << IsaName(isa) << " " << cols << " " << rows;
      }
    }
  }
}

TEST(MatMulDeathTest, ShapesMustMeet) {
  const std::vector<std::byte> file(FileRowBytes(WeightFormat::kQ4_0, 64));
  const Packed packed = Pack(WeightFormat::kQ4_0, file, 1, 64);
  AlignedBytes quantized(ActivationBytes(1, 32));
  const Activations activations{1, 32, nullptr, quantized.data()};
  float out = 0;
  EXPECT_DEATH(MatMulPanels(packed.matrix, activations, 0, 1, Store::kAssign, &out, 1), "cols");
}

}  // namespace
}  // namespace kvasir
