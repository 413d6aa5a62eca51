// F32, F16 and BF16 weights. operands.h says what the functions do. The CPU sums each block of 32
// columns in order and then adds the blocks, which the tensor cores cannot do.
//
// A slab has four blocks, and lane (g, t) sums block t for its two outputs and all four rows of a
// tile. Then the lanes of a g exchange their sums, so that lane t adds those of row t.
// A panel is [8 steps][32 lanes][4 columns][2 outputs], and a tile [8 steps][4 rows][4 t][4 columns].
#ifndef KVASIR_GPU_KERNELS_FLOAT_FORMAT_H_
#define KVASIR_GPU_KERNELS_FLOAT_FORMAT_H_

#include <type_traits>

#include "gpu/kernels/operands.h"

namespace kvasir::gpu {

template <WeightFormat F>
class FloatFormat {
 public:
  static constexpr SlabShape kShape = SlabShapeOf(F);

  __device__ static void Repack(const uint8_t* cpu_panel, uint32_t columns, uint32_t slab,
                                Panel to) {
    for (uint32_t i = 0; i < 32; ++i) {
      const uint32_t column = slab * kShape.columns + Lane() % 4 * 32 + i;
      const size_t from = (size_t{column} * 8 + Lane() / 4) * sizeof(Pair);
      At<Step>(to.codes, (i / 4 * 32 + Lane()) * sizeof(Step))[i % 4] =
          column < columns ? At<Pair>(cpu_panel, from) : Pair{};
    }
  }

  template <int kPanels, int kTiles>
  __device__ static void Accumulate(const Operands& in, float2 (&sums)[kPanels][kTiles][1]) {
    const uint32_t t = Lane() % 4;
    float2 own[kPanels][kTiles][4] = {};  // Element r belongs to row t ^ r.
#pragma unroll 2
    for (uint32_t step = 0; step < 8; ++step) {
      float2 weights[kPanels][4];
#pragma unroll
      for (int i = 0; i < kPanels; ++i) {
        const Step pairs =
            At<Step>(in.weights.codes, i * kShape.code_bytes + (step * 32 + Lane()) * sizeof(Step));
#pragma unroll
        for (int k = 0; k < 4; ++k) weights[i][k] = FloatsOf(pairs[k]);
      }
#pragma unroll
      for (uint32_t row = 0; row < kTiles * 4; ++row) {
        const uint32_t j = row / 4, r = row % 4;
        const auto x =
            At<Vector<float, 4>>(in.row_codes, j * kTileBytes + step * 256 + (t ^ r) * 64 + t * 16);
#pragma unroll
        for (int n = 0; n < 4 * kPanels; ++n) {
          const int k = n / kPanels, i = n % kPanels;
          float2& sum = own[i][j][r];
          sum = {fmaf(weights[i][k].x, x[k], sum.x), fmaf(weights[i][k].y, x[k], sum.y)};
        }
      }
    }
#pragma unroll
    for (int n = 0; n < kPanels * kTiles; ++n) {
      const float2(&of)[4] = own[n / kTiles][n % kTiles];
      float2& sum = sums[n / kTiles][n % kTiles][0];
      sum = {AddBlocks(sum.x, of[0].x, of[1].x, of[2].x, of[3].x),
             AddBlocks(sum.y, of[0].y, of[1].y, of[2].y, of[3].y)};
    }
  }

  template <typename Emit>
  __device__ static void Unpack(Panel panel, uint32_t /*columns*/, uint32_t slab, uint32_t output,
                                Emit emit) {
    const uint32_t step = Lane() % 8, t = Lane() / 8;
    const Step pairs = At<Step>(panel.codes, (step * 32 + output / 2 * 4 + t) * sizeof(Step));
#pragma unroll
    for (int k = 0; k < 4; ++k) {
      const float2 values = FloatsOf(pairs[k]);
      emit(slab * kShape.columns + Lane() * 4 + k, output % 2 != 0 ? values.y : values.x);
    }
  }

 private:
  using Pair = std::conditional_t<F == WeightFormat::kF32, float2, uint32_t>;
  using Step = Vector<Pair, 4>;

  __device__ static float2 FloatsOf(Pair pair) {
    if constexpr (F == WeightFormat::kF32) {
      return pair;
    } else if constexpr (F == WeightFormat::kF16) {
      return {FloatOfHalf(pair), FloatOfHighHalf(pair)};
    } else {
      return {FloatOfBits(pair << 16), FloatOfBits(pair & 0xFFFF0000)};
    }
  }

  // `total` plus the four blocks of row t, in order. The arguments are a lane's sums of rows t ^ r.
  __device__ static float AddBlocks(float total, float own, float of1, float of2, float of3) {
    const float got[4] = {own, Across(of1, 1), Across(of2, 2), Across(of3, 3)};  // Block t ^ r.
    const bool is_odd = (Lane() & 1) != 0, is_late = (Lane() & 2) != 0;
    const float2 near = is_odd ? float2{got[1], got[0]} : float2{got[0], got[1]};
    const float2 far = is_odd ? float2{got[3], got[2]} : float2{got[2], got[3]};
    total = (total + (is_late ? far.x : near.x)) + (is_late ? far.y : near.y);
    return (total + (is_late ? near.x : far.x)) + (is_late ? near.y : far.y);
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_FLOAT_FORMAT_H_
