// Products with R8 weights on Hopper, whose tensor cores reach their full speed only through wgmma.
// The emulator lacks these instructions.
//
// Two threads fill two rings of shared memory by bulk copies, one with weights and one with rows.
// The other warpgroups multiply. While one of them scales its sums, the next has the tensor cores.
// A thread block stays for all of its parts of the product, so the copies never pause.
#ifndef KVASIR_GPU_KERNELS_HOPPER_PRODUCTS_H_
#define KVASIR_GPU_KERNELS_HOPPER_PRODUCTS_H_
#ifdef __CUDA__

#include "gpu/kernels/rotated_format.h"

namespace kvasir::gpu {

// The barriers of kSlots slots, which are used in turn. `use` counts the uses of all slots.
template <uint32_t kSlots>
struct RingBarriers {
  CopyBarrier full[kSlots], free[kSlots];

  __device__ void Initialize(uint32_t reading_warps) {
    for (uint32_t i = 0; i < kSlots; ++i) {
      full[i].Initialize(1);
      free[i].Initialize(reading_warps);
    }
  }
  // Waits until the slot is free, and returns the barrier for copies of so many bytes into it.
  __device__ CopyBarrier& Claim(uint32_t use, uint32_t bytes) {
    free[use % kSlots].Wait(use / kSlots % 2 ^ 1);
    full[use % kSlots].ArriveAndExpect(bytes);
    return full[use % kSlots];
  }
  __device__ uint32_t WaitUntilFull(uint32_t use) {
    full[use % kSlots].Wait(use / kSlots % 2);
    return use % kSlots;
  }
  __device__ void Release(uint32_t slot) {
    __syncwarp();
    if (Lane() == 0) free[slot].Arrive();
  }
};

template <HopperTiling T>
class HopperProduct {
 public:
  __device__ static void Run(const ProductParams& p) {
    // A slot's phases must all belong to one warpgroup.
    static_assert(T.weight_slots % T.groups == 0 && sizeof(HopperProduct) <= T.shared_bytes());
    constexpr bool kNeedsRegisters = T.rows * T.turns == 256;
    HopperProduct& self = At<HopperProduct>(SharedMemory());
    StartNextKernel();
    if (threadIdx.x == 0) {
      self.weights_.Initialize(4);
      self.rows_.Initialize(4 * T.groups);
      CopyBarrier::Publish();
    }
    __syncthreads();
    // Through the shuffle, the assembler knows that a warp does not diverge here.
    const uint32_t group = FromLane(threadIdx.x / 128, 0);
    if (group == T.groups) {
      if constexpr (kNeedsRegisters) LowerRegisters<40>();
      if (threadIdx.x % 128 == 0) self.CopyWeights(p);
      if (threadIdx.x % 128 == 32) self.CopyRows(p);
    } else {
      if constexpr (kNeedsRegisters) RaiseRegisters<232>();
      self.Multiply(p, group);
    }
  }

 private:
  static constexpr uint32_t kParts = T.groups * T.turns;  // Of 64 outputs each.
  static constexpr uint32_t kTiles = T.rows / 8;

  template <typename Visit>
  __device__ static void ForEachShare(const ProductParams& p, Visit visit) {
    const Shares<T.block_panels(), T.rows> shares(p);
    for (uint32_t index = blockIdx.x; index < shares.count(); index += gridDim.x) {
      const Share share = shares[index];
      if (share.first_row < share.end_row) visit(share);
    }
  }

  __device__ void CopyWeights(const ProductParams& p) {
    uint32_t use = 0;
    ForEachShare(p, [&](const Share& share) {
      for (uint32_t i = 0; i < p.weights.slabs * kParts; ++i, ++use) {
        const uint32_t slot = use % T.weight_slots;
        const Panel from =
            PanelOf<RotatedFormat>(share.weights, i / kParts, share.first_panel + i % kParts * 4);
        CopyBarrier& full = weights_.Claim(use, sizeof(codes_[0]) + sizeof(scales_[0]));
        full.Copy(codes_[slot], from.codes, sizeof(codes_[0]));
        full.Copy(scales_[slot], from.scales, sizeof(scales_[0]));
      }
    });
  }

  __device__ void CopyRows(const ProductParams& p) {
    WaitForEarlierKernels();
    uint32_t use = 0;
    ForEachShare(p, [&](const Share& share) {
      for (uint32_t slab = 0; slab < p.weights.slabs; ++slab, ++use) {
        const uint32_t slot = use % T.row_slots;
        const size_t tile = size_t{slab} * DivideUp(p.rows, 8) + share.first_row / 8;
        CopyBarrier& full = rows_.Claim(use, sizeof(row_codes_[0]) + sizeof(row_scales_[0]));
        full.Copy(row_codes_[slot], p.x.codes + tile * kTileBytes, sizeof(row_codes_[0]));
        full.Copy(row_scales_[slot], p.x.scales + tile * 32, sizeof(row_scales_[0]));
      }
    });
  }

  __device__ void Multiply(const ProductParams& p, uint32_t group) {
    WaitForEarlierKernels();
    uint32_t use = 0;
    ForEachShare(p, [&](const Share& share) {
      float2 sums[T.turns][kTiles][2] = {};
      for (uint32_t slab = 0; slab < p.weights.slabs; ++slab, ++use) {
        const uint32_t row_slot = rows_.WaitUntilFull(use);
#pragma unroll
        for (uint32_t turn = 0; turn < T.turns; ++turn) {
          const uint32_t slot = weights_.WaitUntilFull(use * kParts + turn * T.groups + group);
          const float2 scales = scales_[slot][threadIdx.x % 128 / 4];
          int32_t exact[4 * kTiles];
          WarpgroupMma(exact, codes_[slot], row_codes_[row_slot]);
          weights_.Release(slot);
#pragma unroll
          for (uint32_t j = 0; j < kTiles; ++j) {
            RotatedFormat::AddSpan(exact + 4 * j, scales, row_scales_[row_slot][4 * j + Lane() % 4],
                                   sums[turn][j]);
            for (float2& sum : sums[turn][j]) ComputeNow(sum);
          }
        }
        rows_.Release(row_slot);
      }
#pragma unroll
      for (uint32_t turn = 0; turn < T.turns; ++turn) {
        StoreSums(p, share.first_panel + turn * T.groups * 4 + Warp(), share.first_row,
                  share.end_row, sums[turn]);
      }
    });
  }

  // All of it lies in shared memory.
  uint8_t codes_[T.weight_slots][64 * kSpanColumns];
  uint8_t row_codes_[T.row_slots][T.rows * kSpanColumns];
  float2 scales_[T.weight_slots][32];
  float2 row_scales_[T.row_slots][T.rows / 2];
  RingBarriers<T.weight_slots> weights_;
  RingBarriers<T.row_slots> rows_;
};

}  // namespace kvasir::gpu

#endif  // __CUDA__
#endif  // KVASIR_GPU_KERNELS_HOPPER_PRODUCTS_H_
