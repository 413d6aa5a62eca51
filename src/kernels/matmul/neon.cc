// NEON with sdot. See matmul.inl for the loops and the numerics, layout.h for the bytes and for why
// nothing but plain C headers and intrinsics is included here.
//
// A quarter of a line is the operand of sdot by element: one instruction multiplies 4 codes each of 4
// outputs with 4 activations. The sums of up to 4 rows take half of the 32 registers.
#include <arm_neon.h>

#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

constexpr uint32_t kPanelsAtOnce = 1;
constexpr uint32_t kManyRowsTile = 12;
constexpr uint32_t kMaxExpandedBytes = 768;
constexpr uint32_t kChunkBlocks = 32, kFewRowsChunkBlocks = 32;  // To fit the first-level cache.
constexpr int kFloatRows = 6, kFloatPanels = 1;
constexpr uint32_t kMinRowsForFloatPanels = 1;
constexpr uint32_t kDirectRows = 4;
constexpr int kRowsInRegisters = 4;

// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_neon.inl"
#include "kernels/matmul/matmul.inl"
#include "kernels/matmul/quantize_row.inl"
#include "kernels/matmul/tiles.inl"
#include "kernels/matmul/neon.inl"
// clang-format on

// An unpacked 32-block of a panel: 8 lines of codes, then f32 [16] for each factor.
template <int kFactorCount>
constexpr uint32_t kExpandedBytes = 512 + 64 * kFactorCount;

template <WeightFormat F>
void ExpandBlock(const unsigned char* codes, const unsigned char* planes,
                 const unsigned char* scales, const unsigned char* header, unsigned char* block) {
  SuperScales super;
  ReadHeader<F>(header, super);
#pragma GCC unroll 4
  for (int q = 0; q < 4; ++q) {
    int8x16_t lines[8];
    for (int g = 0; g < 8; ++g) lines[g] = Line<F>(codes + 16 * q, planes + 16 * q, g);
    for (int g = 0; g < 8; ++g) vst1q_u8(block + 64 * g + 16 * q, vreinterpretq_u8_s8(lines[g]));
    for (int i = 0; i < kFactors<F>; ++i) {
      vst1q_f32(reinterpret_cast<float*>(block + 512) + 16 * i + 4 * q,
                Factor<F>(scales, super, i, q));
    }
  }
}

// Where the integer sums of half `half` of a block begin, for lines with this zero code.
template <int kZero>
KV_INLINE int32x4_t SumStart(const unsigned char* record, int half) {
  static_assert(kZero == 0 || kZero == 8 || kZero == 16 || kZero == 32);
  if constexpr (kZero == 0) return vld1q_s32(Again(kMagicSums));
  const int slot = kZero == 8 ? kSlotZero8 : kZero == 16 ? kSlotZero16 : kSlotZero32Low + 4 * half;
  return vld1q_dup_s32(reinterpret_cast<const int32_t*>(record + slot));
}

// sum += 16 columns of a quarter times those of R rows.
template <int R, typename LineAt>
KV_INLINE void DotHalf(const LineAt& line_at, const unsigned char* records, int half,
                       int32x4_t (&sum)[R]) {
  int8x16_t w[4];
  for (int g = 0; g < 4; ++g) w[g] = line_at(4 * half + g);
#pragma GCC unroll 4
  for (int r = 0; r < R; ++r) {
    const int8x16_t x = vreinterpretq_s8_u8(vld1q_u8(records + r * kRecordBytes + 16 * half));
    sum[r] = vdotq_laneq_s32(vdotq_laneq_s32(sum[r], w[0], x, 0), w[1], x, 1);
    sum[r] = vdotq_laneq_s32(vdotq_laneq_s32(sum[r], w[2], x, 2), w[3], x, 3);
  }
}

// acc += the products of R activation rows with a quarter of a 32-block. line_at(g) returns the
// quarter's codes of group g, and factor_at(i) its factor i.
template <int kScales, int kMinima, int kZero, int R, typename LineAt, typename FactorAt>
KV_INLINE void AddQuarter(const LineAt& line_at, const FactorAt& factor_at,
                          const unsigned char* records, float32x4_t (&acc)[R]) {
  static_assert(kSlotScaleSum == kSlotScale + 8);
  if constexpr (R > 2) records = Again(records);
  int32x4_t sum[R];
#pragma GCC unroll 4
  for (int i = 0; i < (kMinima == 2 ? 4 : kScales); ++i) {
    // Q2_K's minima are multiplied with sums that the records hold.
    for (int r = 0; r < R; ++r) {
      const unsigned char* const record = records + r * kRecordBytes;
      sum[r] = i < 2 ? SumStart<kZero>(record, i) : SumStart<32>(record, i - 2);
    }
    if (i < 2) DotHalf(line_at, records, i, sum);
    if (kScales == 1) DotHalf(line_at, records, 1, sum);
    const float32x4_t scale = factor_at(i);
    const float32x4_t min = kMinima == 1 ? factor_at(1) : scale;
#pragma GCC unroll 4
    for (int r = 0; r < R; ++r) {
      const float32x4_t slots = LoadFloats(records + r * kRecordBytes + kSlotScale);
      if (kMinima == 1) acc[r] = vfmaq_laneq_f32(acc[r], min, slots, 2);
      acc[r] = vfmaq_f32(acc[r], vmulq_laneq_f32(SumAsFloat(sum[r]), slots, 0), scale);
    }
  }
}

// R rows of a tile; records of the next 32-block lie `step` apart. Each block prefetches a few lines
// of `ahead`.
template <int kScales, int kMinima, int kZero, int R>
__attribute__((noinline)) void SubTile(const unsigned char* chunk, const unsigned char* records,
                                       size_t step, uint32_t block_count,
                                       const unsigned char* ahead, uint32_t ahead_lines,
                                       float* acc_out) {
  float32x4_t acc[4][R];
#pragma GCC unroll 16
  for (int j = 0; j < 4 * R; ++j) acc[j % 4][j / 4] = vld1q_f32(acc_out + 4 * j);
  for (uint32_t b = 0; b < block_count; ++b, records += step) {
    for (uint32_t i = 0; i < ahead_lines; ++i, ahead += 64) __builtin_prefetch(ahead, 0, 2);
#pragma GCC unroll 4
    for (int q = 0; q < 4; ++q) {
      AddQuarter<kScales, kMinima, kZero>(
          [&](int g) { return vreinterpretq_s8_u8(vld1q_u8(chunk + 64 * g + 16 * q)); },
          [&](int i) { return LoadFloats(chunk + 512 + 64 * i + 16 * q); }, records, acc[q]);
    }
    chunk += kExpandedBytes<kScales + kMinima>;
  }
#pragma GCC unroll 16
  for (int j = 0; j < 4 * R; ++j) vst1q_f32(acc_out + 4 * j, acc[j % 4][j / 4]);
}

// A TileFn.
template <int kScales, int kMinima, int kZero>
void TileExpanded(const unsigned char* chunk, const unsigned char* records, uint32_t rows,
                  uint32_t block_count, const Ahead& ahead, float* acc) {
  for (uint32_t r = 0; r < rows; r += kRowsInRegisters) {
    const int left = static_cast<int>(rows - r);
    WithConstant<kRowsInRegisters>(left < kRowsInRegisters ? left : kRowsInRegisters, [&](auto n) {
      SubTile<kScales, kMinima, kZero, n.value>(
          chunk, records + r * kRecordBytes, size_t{rows} * kRecordBytes, block_count, ahead.bytes,
          r == 0 ? ahead.bytes_per_block / 64 : 0, acc + 16 * r);
    });
  }
}

// A DirectFn for R rows.
template <WeightFormat F, int R>
void TileDirect(const unsigned char* pair, const unsigned char* records, uint32_t block_count,
                const unsigned char* prefetch_end, float* acc_out) {
  constexpr PanelLayout kPanel = kLayout<F>;
  float32x4_t acc[4][R] = {};
  SuperScales header;
  for (uint32_t b = 0; b + 2 <= block_count; b += 2, pair += kPanel.pair_bytes) {
    const size_t far = pair + kFarBytes < prefetch_end ? kFarBytes : 0;
    if (kPanel.header_bytes != 0 && b % (2 * kPairsPerHeader) == 0) {
      ReadHeader<F>(pair, header);
      PrefetchWeights(pair, far);
      pair += kPanel.header_bytes;
    }
#pragma GCC unroll 1
    for (size_t block = 0; block < 2; ++block, records += R * kRecordBytes) {
      const unsigned char* const codes = pair + block * kPanel.line_bytes;
      const unsigned char* const planes = pair + kPanel.plane_offset + block * kPanel.plane_bytes;
      const unsigned char* const scales = pair + kPanel.scale_offset + block * kPanel.scale_bytes;
      const unsigned char* const share = pair + block * (kPanel.pair_bytes / 2);
      const SuperScales& super = *Again(&header);
#pragma GCC unroll 4
      for (int q = 0; q < 4; ++q) {
        for (uint32_t at = 64 * q; at < kPanel.pair_bytes / 2; at += 256) {
          PrefetchWeights(share + at, far);
        }
        AddQuarter<kTraits<F>.scales, kTraits<F>.minima, kLineZero<F>>(
            [&](int g) { return Line<F>(codes + 16 * q, planes + 16 * q, g); },
            [&](int i) { return Factor<F>(scales, super, i, q); }, records, acc[q]);
      }
    }
  }
#pragma GCC unroll 16
  for (int j = 0; j < 4 * R; ++j) vst1q_f32(acc_out + 4 * j, acc[j % 4][j / 4]);
}

template <WeightFormat F>
constexpr TileFn kTileOf = TileExpanded<kTraits<F>.scales, kTraits<F>.minima, kLineZero<F>>;

// A LastBlockFn. Formats with super-blocks have no odd last block.
template <WeightFormat F>
void AddLastBlock(const unsigned char* pair, const unsigned char* records, uint32_t rows,
                  float* acc) {
  alignas(64) unsigned char block[kExpandedBytes<kFactors<F>>];
  ExpandChunk<F>(pair, 0, 1, block, 0);
  kTileOf<F>(block, records, rows, 1, Ahead{}, acc);
}

template <WeightFormat F>
constexpr QuantizedKernels KernelsOf() {
  return {kLayout<F>,
          kExpandedBytes<kFactors<F>>,
          -1,
          ExpandChunk<F>,
          TilesExpanded<kTileOf<F>>,
          {TileDirect<F, 1>, TileDirect<F, 2>, TileDirect<F, 3>, TileDirect<F, 4>},
          AddLastBlock<F>};
}

void QuantizeRow(const float* x, uint32_t blocks, size_t step, unsigned char* record) {
  for (uint32_t b = 0; b < blocks; ++b, x += 32, record += step) {
    float32x4_t v[8];
    int32x4_t max = vdupq_n_s32(0);
    for (int i = 0; i < 8; ++i) {
      v[i] = vld1q_f32(x + 4 * i);
      max = vmaxq_s32(max, vreinterpretq_s32_f32(v[i]) & 0x7FFFFFFF);
    }
    const BlockScale s = ScaleFromMax(vmaxvq_s32(max));
    // An inverse of 0 makes every product 0 or NaN, and Arm converts NaN to 0.
    const auto eight = [&](int i) {
      return vmovn_s16(vmovn_high_s32(vmovn_s32(vcvtnq_s32_f32(v[i] * s.inverse)),
                                      vcvtnq_s32_f32(v[i + 1] * s.inverse)));
    };
    const int8x16_t low = vcombine_s8(eight(0), eight(2));
    const int8x16_t high = vcombine_s8(eight(4), eight(6));
    vst1q_u8(record, vreinterpretq_u8_s8(low));
    vst1q_u8(record + 16, vreinterpretq_u8_s8(high));
    WriteScales(record, s.scale, vaddlvq_s8(low), vaddlvq_s8(high));
  }
}

}  // namespace

const Kernels kNeonKernels = {kManyRowsTile, MatMul<>, QuantizeRow};

}  // namespace kvasir::matmul
