// NEON with smmla, for products of quantized weights with many rows; neon.cc computes all others. See
// matmul.inl for the loops and the numerics, and layout.h for the bytes.
//
// smmla multiplies 8 activations each of 2 rows with 8 codes each of 2 outputs. Its result, a *square*,
// is {row 0 output 0, row 0 output 1, row 1 output 0, row 1 output 1}. Unpacking puts codes and factors
// into that order, so the float sums are squares too until a chunk ends.
#include <arm_neon.h>

#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

constexpr uint32_t kPanelsAtOnce = 1;
constexpr uint32_t kManyRowsTile = 12;
constexpr uint32_t kMaxExpandedBytes = 1024;
constexpr uint32_t kChunkBlocks = 32, kFewRowsChunkBlocks = 32;  // To fit the first-level cache.
constexpr int kFloatRows = 1, kFloatPanels = 1;
constexpr uint32_t kMinRowsForFloatPanels = 1;
constexpr uint32_t kDirectRows = 0;
constexpr uint32_t kMinRows = 8;  // With fewer, smmla saves less than its unpacking costs.

// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_neon.inl"
#include "kernels/matmul/matmul.inl"
#include "kernels/matmul/tiles.inl"
#include "kernels/matmul/neon.inl"
// clang-format on

// The first halves of two registers side by side, or their second halves.
KV_INLINE float32x4_t Halves(float32x4_t a, float32x4_t b, int half) {
  const float64x2_t x = vreinterpretq_f64_f32(a);
  const float64x2_t y = vreinterpretq_f64_f32(b);
  return vreinterpretq_f32_f64(half == 0 ? vzip1q_f64(x, y) : vzip2q_f64(x, y));
}

// An unpacked 32-block of a panel has 8 pairs of outputs. A pair has 4 registers of codes, from which
// the zero code is subtracted, and then a square of each factor.
template <int kFactorCount>
constexpr uint32_t kPairBytes = 64 + 16 * kFactorCount;

template <WeightFormat F>
void ExpandBlock(const unsigned char* codes, const unsigned char* planes,
                 const unsigned char* scales, const unsigned char* header, unsigned char* block) {
  constexpr uint32_t kBytes = kPairBytes<kFactors<F>>;
  SuperScales super;
  ReadHeader<F>(header, super);
#pragma GCC unroll 4
  for (int q = 0; q < 4; ++q, block += 2 * kBytes) {
    int32x4_t lines[8];
    for (int g = 0; g < 8; ++g) {
      const int8x16_t line = Line<F>(codes + 16 * q, planes + 16 * q, g);
      lines[g] = vreinterpretq_s32_s8(line - int8_t{kLineZero<F>});
    }
    for (int g = 0; g < 8; g += 2) {
      vst1q_u8(block + 8 * g, vreinterpretq_u8_s32(vzip1q_s32(lines[g], lines[g + 1])));
      vst1q_u8(block + kBytes + 8 * g, vreinterpretq_u8_s32(vzip2q_s32(lines[g], lines[g + 1])));
    }
    for (int i = 0; i < kFactors<F>; ++i) {
      const float32x4_t factor = Factor<F>(scales, super, i, q);
      vst1q_u8(block + 64 + 16 * i, vreinterpretq_u8_f32(Halves(factor, factor, 0)));
      vst1q_u8(block + kBytes + 64 + 16 * i, vreinterpretq_u8_f32(Halves(factor, factor, 1)));
    }
  }
}

// One 32-block of two rows, as the operands of squares.
struct RowPair {
  int8x16_t codes[4];
  float32x4_t scale;
  float32x4_t sums[2];  // What the weights' minima are multiplied with.
};

template <int kMinima>
KV_INLINE RowPair LoadRowPair(const unsigned char* first, const unsigned char* second) {
  const auto square = [&](int slot) {
    return vcombine_f32(vld1_dup_f32(reinterpret_cast<const float*>(first + slot)),
                        vld1_dup_f32(reinterpret_cast<const float*>(second + slot)));
  };
  RowPair rows = {};
  for (int j = 0; j < 4; ++j) {
    rows.codes[j] = vreinterpretq_s8_f32(
        Halves(LoadFloats(first + j / 2 * 16), LoadFloats(second + j / 2 * 16), j % 2));
  }
  rows.scale = square(kSlotScale);
  if constexpr (kMinima == 1) rows.sums[0] = square(kSlotScaleSum);
  for (int i = 0; kMinima == 2 && i < 2; ++i) {
    rows.sums[i] = SumAsFloat(vreinterpretq_s32_f32(square(kSlotZero32Low + 4 * i))) * rows.scale;
  }
  return rows;
}

// acc + the square of a 32-block of two rows and the two outputs at `pair`.
template <int kScales, int kMinima>
KV_INLINE float32x4_t AddSquare(const RowPair& rows, const unsigned char* pair, float32x4_t acc) {
  const auto factor = [&](int i) { return LoadFloats(pair + 64 + 16 * i); };
  if constexpr (kMinima == 1) acc = vfmaq_f32(acc, factor(1), rows.sums[0]);
  for (int i = 0; i < kScales; ++i) {
    int32x4_t sum = vld1q_s32(Again(kMagicSums));
    for (int j = i * 4 / kScales; j < (i + 1) * 4 / kScales; ++j) {
      sum = vmmlaq_s32(sum, rows.codes[j], vreinterpretq_s8_u8(vld1q_u8(pair + 16 * j)));
    }
    acc = vfmaq_f32(acc, SumAsFloat(sum) * rows.scale, factor(i));
  }
  for (int i = 0; kMinima == 2 && i < 2; ++i) acc = vfmaq_f32(acc, factor(2 + i), rows.sums[i]);
  return acc;
}

// Two rows of a tile, or with `second` = 0 one row twice. Records of the next 32-block lie `step`
// apart. Each block prefetches a few lines of `ahead`.
template <int kScales, int kMinima>
__attribute__((noinline)) void TwoRows(const unsigned char* chunk, const unsigned char* records,
                                       size_t second, size_t step, uint32_t block_count,
                                       const unsigned char* ahead, uint32_t ahead_lines,
                                       float* out) {
  float32x4_t acc[8];
#pragma GCC unroll 8
  for (int p = 0; p < 8; ++p) {
    acc[p] = Halves(vld1q_f32(out + p / 2 * 4), vld1q_f32(out + 16 * second + p / 2 * 4), p % 2);
  }
  for (uint32_t b = 0; b < block_count; ++b, records += step) {
    for (uint32_t i = 0; i < ahead_lines; ++i, ahead += 64) __builtin_prefetch(ahead, 0, 2);
    const RowPair rows = LoadRowPair<kMinima>(records, records + second * kRecordBytes);
#pragma GCC unroll 8
    for (int p = 0; p < 8; ++p, chunk += kPairBytes<kScales + kMinima>) {
      acc[p] = AddSquare<kScales, kMinima>(rows, chunk, acc[p]);
    }
  }
#pragma GCC unroll 8
  for (int p = 0; p < 8; ++p) {
    vst1q_f32(out + p % 2 * 16 * second + p / 2 * 4, Halves(acc[p & ~1], acc[p | 1], p % 2));
  }
}

// A TileFn.
template <int kScales, int kMinima>
void TileExpanded(const unsigned char* chunk, const unsigned char* records, uint32_t rows,
                  uint32_t block_count, const Ahead& ahead, float* acc) {
  for (uint32_t r = 0; r < rows; r += 2) {
    TwoRows<kScales, kMinima>(chunk, records + r * kRecordBytes, r + 1 < rows ? 1 : 0,
                              size_t{rows} * kRecordBytes, block_count, ahead.bytes,
                              r == 0 ? ahead.bytes_per_block / 64 : 0, acc + 16 * r);
  }
}

template <WeightFormat F>
constexpr QuantizedKernels KernelsOf() {
  return {kLayout<F>,
          8 * kPairBytes<kFactors<F>>,
          -1,
          ExpandChunk<F>,
          TilesExpanded<TileExpanded<kTraits<F>.scales, kTraits<F>.minima>>,
          {},
          nullptr};
}

#define KV_NO_KERNELS(...) {},
#define KV_KERNELS(unused, name, ...) KernelsOf<k##name>(),
constexpr QuantizedKernels kByFormat[] = {KVASIR_WEIGHT_FORMATS(KV_NO_KERNELS, KV_KERNELS, )};

void MatMulAny(WeightFormat format, const MatMulArgs& args) {
  const QuantizedKernels& kernels = kByFormat[static_cast<int>(format)];
  if (kernels.tiles == nullptr || args.rows < kMinRows) return kNeonKernels.mat_mul(format, args);
  MatMulQuantized(kernels, args);
}

void QuantizeRow(const float* x, uint32_t blocks, size_t step, unsigned char* record) {
  kNeonKernels.quantize_row(x, blocks, step, record);
}

}  // namespace

const Kernels kI8mmKernels = {kManyRowsTile, MatMulAny, QuantizeRow};

}  // namespace kvasir::matmul
