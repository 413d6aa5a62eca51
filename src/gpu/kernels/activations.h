// Writes the rows of a step in the forms that the next matrices multiply. A warp has 256 columns of
// one row, and a lane eight neighbouring ones. The files of the formats describe the layouts.
#ifndef KVASIR_GPU_KERNELS_ACTIVATIONS_H_
#define KVASIR_GPU_KERNELS_ACTIVATIONS_H_

#include "gpu/kernels/rotated_format.h"
#include "gpu/row_params.h"

namespace kvasir::gpu {

using Eight = Vector<float, 8>;

__device__ inline size_t TileOf(const Activations& to, uint32_t row, uint32_t slab) {
  return size_t{slab} * DivideUp(to.rows, 8) + row / 8;
}

__device__ inline void StoreCodes(uint8_t* tiles, size_t tile, uint32_t row, uint2 codes) {
  At<uint2>(tiles, tile * kTileBytes + Lane() / 2 * 128 + row % 8 * 16 + Lane() % 2 * 8) = codes;
}

__device__ inline void WriteFloats(const Activations& to, uint32_t row, uint32_t span,
                                   const Eight& x) {
  const size_t tile = size_t{2 * span + Lane() / 16} * DivideUp(to.rows, 4) + row / 4;
  uint8_t* const first =
      to.floats.codes + tile * kTileBytes + Lane() % 4 * 512 + row % 4 * 64 + Lane() / 4 % 4 * 16;
  At<float4>(first) = {x[0], x[1], x[2], x[3]};
  At<float4>(first, 256) = {x[4], x[5], x[6], x[7]};
}

// As kernels/matmul/quantize_row.inl. Four lanes have a block.
__device__ inline void WriteBlocks(const Activations& to, uint32_t row, uint32_t span,
                                   const Eight& x) {
  float largest = 0;
#pragma unroll
  for (int i = 0; i < 8; ++i) largest = MaxOrNan(largest, fabsf(x[i]));
  largest = Reduce<2>(largest, [](float a, float b) { return MaxOrNan(a, b); });
  float scale = largest < 0x1p-100f ? 0 : kNan;
  uint2 codes = {};
  if (largest >= 0x1p-100f && largest < 0x1p111f) {
    const float inverse = 127.0f / largest;
    scale = FloatOfBits(BitsOf(largest / 127.0f) & ~3u);
    codes = {RoundToBytes(&x[0], inverse), RoundToBytes(&x[4], inverse)};
  }
  const int32_t sum =
      SumOfLanes<2>(DotBytes(0x01010101, codes.x, DotBytes(0x01010101, codes.y, 0)));
  const size_t tile = TileOf(to, row, span);
  StoreCodes(to.blocks.codes, tile, row, codes);
  if (Lane() % 4 >= 2) return;
  At<float>(to.blocks.scales,
            tile * 512 + Lane() / 4 * 64 + row % 8 / 2 * 16 + Lane() % 4 * 8 + row % 2 * 4) =
      Lane() % 4 == 0 ? scale : scale * static_cast<float>(sum);
}

// As ScaleOf of kernels/rotated/round.inl, for the lane's own span.
__device__ inline float RotatedScale(const Eight& y, RotatedSpan span) {
  float own = 0, peak = 0;
#pragma unroll
  for (int i = 0; i < 8; ++i) {
    own = i == 0 ? y[i] * y[i] : own + y[i] * y[i];
    peak = fmaxf(peak, fabsf(y[i]) + fabsf(Across(y[i], 1)));
  }
  own += Across(own, 4);
  own += Across(own, 1);
  peak = MaxOfLanes<4, 2>(peak);
  float total = 0, squares = 0, span_peak = 0;
#pragma unroll
  for (uint32_t block = 0; block < 4; ++block) {
    const float of_block = FromLane(own, block * 8 + Lane() % 8);
    const float peak_of_block = FromLane(peak, block * 8);
    if (!span.Has(block)) continue;
    total += of_block;
    squares = fmaxf(squares, of_block);
    span_peak = fmaxf(span_peak, peak_of_block);
  }
  const float energy = total + Across(total, 2);
  squares = fmaxf(squares, Across(squares, 2));
  if (!(energy < kInfinity)) return kNan;
  if (energy < 0x1p-100f) return 0;
  constexpr float kRms = rotated::kActivationLimits.rms;
  return fmaxf(span_peak / 127, sqrtf(squares / 32) / kRms);
}

// As RoundSpan of kernels/rotated/round.inl. The last 256 columns of a row may have two spans.
__device__ inline void WriteRotated(const Activations& to, uint32_t row, uint32_t slab, Eight x,
                                    float* room) {
  const uint32_t block = Lane() / 8;
  const bool has_two_spans = to.columns - slab * kSpanColumns == 192;
  const bool is_in_second = has_two_spans && block >= 2;
  const RotatedSpan span = RotatedSpan::OfSlab(slab + (is_in_second ? 1 : 0), to.columns);
  const auto signs = static_cast<uint32_t>(SignBits(block - span.first) >> Lane() % 8 * 8);
#pragma unroll
  for (int i = 0; i < 8; ++i) x[i] = FloatOfBits(BitsOf(x[i]) ^ (signs >> i << 31));
  Butterflies<1>(x);
  Butterflies<2>(x);
  Butterflies<4>(x);
  float* const own_block = room + block * (kRoomFloats / 4);
  At<Eight>(own_block + Lane() % 8 * 8) = x;
  __syncwarp();
#pragma unroll
  for (int i = 0; i < 8; ++i) x[i] = own_block[8 * i + Lane() % 8];
  __syncwarp();
  RotateFarColumns(x, span.count);

  const float scale = RotatedScale(x, span);
  uint2 codes = {};
  if (scale > 0 && span.Has(block)) {
    codes = {RoundToBytes(&x[0], 1 / scale), RoundToBytes(&x[4], 1 / scale)};
  }
  const auto store = [&](uint32_t to_slab, bool is_own) {
    const size_t tile = TileOf(to, row, to_slab);
    StoreCodes(to.rotated.codes, tile, row, is_own ? codes : uint2{});
    if (is_own && Lane() == span.first * 8)
      At<float>(to.rotated.scales, tile * 32 + row % 8 * 4) = scale;
  };
  store(slab, !is_in_second);
  if (has_two_spans) store(slab + 1, is_in_second);
}

// `x` is zero beyond the row. `room` is the warp's own kRoomFloats of shared memory.
__device__ inline void WriteActivations(const Activations& to, uint32_t row, uint32_t span,
                                        const Eight& x, float* room) {
  if (to.floats.codes != nullptr) WriteFloats(to, row, span, x);
  if (to.blocks.codes != nullptr) WriteBlocks(to, row, span, x);
  if (to.rotated.codes != nullptr) WriteRotated(to, row, span, x, room);
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ACTIVATIONS_H_
