// R8 on the tensor cores. operands.h says what the functions do, and kernels/rotated/rotated.h
// defines the type.
//
// A slab is one span. Its sum is exact, so the order of its columns is free: place 64 b + 8 e + i
// has column 64 b + 8 i + e, which lets a lane of the rotation store eight neighbouring codes.
// A short span keeps the places that it has among its 256 columns, and zeros fill the others.
// A panel is two tiles of codes, for the even and the odd outputs. Scales are floats, by output or row.
#ifndef KVASIR_GPU_KERNELS_ROTATED_FORMAT_H_
#define KVASIR_GPU_KERNELS_ROTATED_FORMAT_H_

#include "gpu/kernels/operands.h"
#include "kernels/rotated/layout.h"

namespace kvasir::gpu {

// Blocks [first, first + count) of the 256 columns from `column` on.
struct RotatedSpan {
  uint32_t column, first, count;

  __device__ static RotatedSpan OfSlab(uint32_t slab, uint32_t columns) {
    const uint32_t column = slab * kSpanColumns;
    if (column > columns) return {column - kSpanColumns, 2, 1};
    return {column, 0, rotated::SpanBlocks((columns - column) / rotated::kBlockCols)};
  }
  __device__ bool Has(uint32_t block) const { return block - first < count; }
};

constexpr uint64_t SignBitsOfBlock(uint32_t block) {
  uint64_t bits = 0;
  for (uint32_t i = 0; i < 64; ++i) bits |= uint64_t{rotated::kSigns.of[64 * block + i] < 0} << i;
  return bits;
}
// Bit i says whether column i of this block of a span changes its sign.
__device__ inline uint64_t SignBits(uint32_t block) {
  constexpr uint64_t kBits[] = {SignBitsOfBlock(0), SignBitsOfBlock(1), SignBitsOfBlock(2),
                                SignBitsOfBlock(3)};
  return block < 2 ? (block == 0 ? kBits[0] : kBits[1]) : (block == 2 ? kBits[2] : kBits[3]);
}

// The stages of the rotation from the distance 8 on, for lanes that have eight neighbouring places.
__device__ inline void RotateFarColumns(Vector<float, 8>& x, uint32_t span_blocks) {
  Butterflies<1>(x);
  Butterflies<2>(x);
  Butterflies<4>(x);
  LaneButterflies(x, 8, span_blocks >= 2);
  LaneButterflies(x, 16, span_blocks == 4);
}

class RotatedFormat {
 public:
  static constexpr SlabShape kShape = SlabShapeOf(WeightFormat::kR8);

  __device__ static void Repack(const uint8_t* cpu_panel, uint32_t columns, uint32_t slab,
                                Panel to) {
    const RotatedSpan span = RotatedSpan::OfSlab(slab, columns);
    const uint8_t* const from = cpu_panel + slab * rotated::kScaleBytes +
                                (span.column / 64 + span.first) * rotated::kBlockBytes;
    if (Lane() < kPanelOutputs) At<float>(to.scales, Lane() * 4) = At<float>(from, Lane() * 4);
    for (uint32_t word = Lane(); word < kShape.code_bytes / 4; word += 32) {
      const uint32_t output = word / 4 % 8 * 2 + word / 512;
      const uint32_t place = word / 32 % 16 * 16 + word % 4 * 4;
      uint32_t codes = 0;
      for (uint32_t i = 0; i < 4 && span.Has(place / 64); ++i) {
        const uint32_t k = (place / 64 - span.first) * 64 + (place % 8 + i) * 8 + place / 8 % 8;
        const size_t at =
            (k / rotated::kDepth * 16 + output) * rotated::kDepth + k % rotated::kDepth;
        const auto code =
            static_cast<uint8_t>(from[rotated::kScaleBytes + at] - rotated::kCodeOffset);
        codes |= uint32_t{code} << 8 * i;
      }
      At<uint32_t>(to.codes, word * 4) = codes;
    }
  }

  // Adds a span's exact sums, as Mma leaves them, to those of a lane's two rows.
  __device__ static void AddSpan(const int32_t* exact, float2 weight_scales, float2 row_scales,
                                 float2 (&sums)[2]) {
#pragma unroll
    for (int row = 0; row < 2; ++row) {
      const float by = row == 0 ? row_scales.x : row_scales.y;
      sums[row] = {fmaf(static_cast<float>(exact[row]) * weight_scales.x, by, sums[row].x),
                   fmaf(static_cast<float>(exact[row + 2]) * weight_scales.y, by, sums[row].y)};
    }
  }

  template <int kPanels, int kTiles>
  __device__ static void Accumulate(const Operands& in, float2 (&sums)[kPanels][kTiles][2]) {
    // Each Mma waits for the one before it on the same sums, so a small share has two sets of them.
    constexpr int kSets = kPanels * kTiles <= 2 ? 2 : 1;
    const uint8_t* const weights =
        in.weights.codes + Lane() / 8 % 2 * kTileBytes + Lane() / 16 * 128 + Lane() % 8 * 16;
    int32_t exact[kPanels][kTiles][kSets][4] = {};
#pragma unroll
    for (int pair = 0; pair < 4; ++pair) {
      uint4 rows[kTiles];
#pragma unroll
      for (int j = 0; j < kTiles; ++j) {
        rows[j] = LoadMatrices(in.row_codes + j * kTileBytes + pair * 512 + Lane() * 16);
      }
#pragma unroll
      for (int i = 0; i < kPanels; ++i) {
        const uint4 first = LoadMatrices(weights + i * kShape.code_bytes + pair * 512);
        const uint4 second = LoadMatrices(weights + i * kShape.code_bytes + pair * 512 + 256);
#pragma unroll
        for (int j = 0; j < kTiles; ++j) Mma(exact[i][j][0], first, rows[j].x, rows[j].y);
#pragma unroll
        for (int j = 0; j < kTiles; ++j) Mma(exact[i][j][kSets - 1], second, rows[j].z, rows[j].w);
      }
    }
#pragma unroll
    for (int n = 0; n < kPanels * kTiles; ++n) {
      const int i = n / kTiles, j = n % kTiles;
#pragma unroll
      for (int k = 0; k < 4 && kSets == 2; ++k) exact[i][j][0][k] += exact[i][j][kSets - 1][k];
      AddSpan(exact[i][j][0],
              At<float2>(in.weights.scales, i * kShape.scale_bytes + Lane() / 4 * 8),
              At<float2>(in.row_scales, j * kShape.tile_scale_bytes + Lane() % 4 * 8), sums[i][j]);
    }
  }

  // The transform of the codes is exact, so the order of its stages is free.
  template <typename Emit>
  __device__ static void Unpack(Panel panel, uint32_t columns, uint32_t slab, uint32_t output,
                                Emit emit) {
    const RotatedSpan span = RotatedSpan::OfSlab(slab, columns);
    const uint8_t* const codes =
        panel.codes + output % 2 * kTileBytes + Lane() / 2 * 128 + output / 2 * 16 + Lane() % 2 * 8;
    Vector<float, 8> x;
#pragma unroll
    for (int i = 0; i < 8; ++i) x[i] = static_cast<float>(At<int8_t>(codes, i));
    RotateFarColumns(x, span.count);
    for (uint32_t lanes = 1; lanes < 8; lanes *= 2) LaneButterflies(x, lanes, true);
    const uint32_t block = Lane() / 8;
    if (!span.Has(block)) return;
    const uint64_t signs = SignBits(block - span.first) >> Lane() % 8;
#pragma unroll
    for (int i = 0; i < 8; ++i) {
      const float value = x[i] * At<float>(panel.scales, output * 4);
      emit(span.column + block * 64 + 8 * i + Lane() % 8,
           (signs >> 8 * i & 1) != 0 ? -value : value);
    }
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ROTATED_FORMAT_H_
