// One head in the registers of a warp, and where its KV lies.
#ifndef KVASIR_GPU_KERNELS_HEADS_H_
#define KVASIR_GPU_KERNELS_HEADS_H_

#include "gpu/attention_params.h"
#include "gpu/kernels/numbers.h"

namespace kvasir::gpu {

using Four = Vector<float, 4>;

// In each part of 128 channels, a lane has four neighbouring ones. They are zeros beyond the head.
template <uint32_t kParts>
struct Head {
  // Calls visit(the lane's values, their first channel) for each part, in all lanes.
  template <typename Visit>
  __device__ void ForParts(Visit visit) {
#pragma unroll
    for (uint32_t i = 0; i < kParts; ++i) visit(parts[i], 128 * i + 4 * Lane());
  }
  // The same only in the lanes whose channels exist.
  template <typename Visit>
  __device__ void ForOwn(Visit visit) {
    ForParts([&](Four& x, uint32_t channel) {
      if (channel < dim) visit(x, channel);
    });
  }
  __device__ void Scale(float factor) {
    ForParts([&](Four& x, uint32_t) {
#pragma unroll
      for (int i = 0; i < 4; ++i) x[i] *= factor;
    });
  }

  uint32_t dim;
  Four parts[kParts] = {};
};

// As SpreadHead of kernels/attention/head_spread.h.
template <uint32_t kParts>
__device__ inline void Spread(Head<kParts>& head, KvType type) {
  head.ForParts([&](Four& x, uint32_t channel) {
    const uint32_t size = channel < head.dim / 64 * 64   ? 64
                          : channel < head.dim / 32 * 32 ? 32
                                                         : 16;
    LaneButterflies(x, 8, size == 64);
    LaneButterflies(x, 4, size >= 32);
    LaneButterflies(x, 2, true);
    LaneButterflies(x, 1, true);
    Butterflies<2>(x);
    Butterflies<1>(x);
    const float factor = size == 64 ? 0.125f : size == 32 ? 0x1.6a09e6p-3f : 0.25f;
#pragma unroll
    for (int i = 0; i < 4; ++i) x[i] *= factor;
  });
  constexpr float kRootOfHalf = 0x1.6a09e6p-1f;
  if (type != KvType::kR8 || head.dim % 128 != 0) return;
  head.ForParts([](Four& x, uint32_t) { LaneButterflies(x, 16, true); });
  head.Scale(kRootOfHalf);
#pragma unroll
  for (uint32_t step = 1; step < kParts; step *= 2) {
    if (head.dim % (256 * step) != 0) return;
#pragma unroll
    for (uint32_t n = 0; n < 4 * kParts; ++n) {
      if ((n / 4 & step) != 0) continue;
      float &a = head.parts[n / 4][n % 4], &b = head.parts[n / 4 + step][n % 4];
      const float sum = a + b;
      b = (a - b) * kRootOfHalf;
      a = sum * kRootOfHalf;
    }
  }
}

// Element `index` of a list in the step's input.
template <typename T>
__device__ inline const T& ElementOf(const uint32_t* input, InputList list, uint32_t index) {
  return At<T>(input + list.first, index * sizeof(T));
}

__device__ inline uint32_t BlockAt(const AttentionSite& site, uint32_t table, uint32_t position) {
  return site.input[table + site.kv.table_offset + (position >> site.kv.block_shift)];
}

// The K or the V unit that has a position, given its block.
__device__ inline uint8_t* UnitIn(const LayerKv& kv, uint32_t block, uint32_t kv_head,
                                  uint32_t position, bool is_value) {
  const uint32_t unit = (position & ((1u << kv.block_shift) - 1)) / kUnitTokens;
  return kv.blocks + block * kv.block_bytes +
         (kv_head * kv.head_bytes +
          (is_value ? kv.v_offset + unit * kv.v_unit_bytes : unit * kv.k_unit_bytes));
}

__device__ inline uint8_t* StagedKeys(const AttentionSite& site, uint32_t staged,
                                      uint32_t kv_head) {
  return site.kv.staged + staged * site.kv.staged_bytes + kv_head * site.head_dim * kUnitTokens * 2;
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_HEADS_H_
