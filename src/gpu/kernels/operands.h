// What the formats of weights have in common. Each is a class with three functions:
//
//   Repack      writes one slab of one panel, from the CPU's layout
//   Accumulate  adds one slab to a warp's sums, in the CPU's order
//   Unpack      gives the values of one output in one slab, for embeddings
//
// Lane (g, t) has outputs 2 g and 2 g + 1 of each panel, which are rows g and g + 8 for the tensor
// cores. It has quarter t of the rows of each tile.
#ifndef KVASIR_GPU_KERNELS_OPERANDS_H_
#define KVASIR_GPU_KERNELS_OPERANDS_H_

#include "gpu/kernels/numbers.h"
#include "gpu/product_params.h"

namespace kvasir::gpu {

// One slab of a panel, or the first of a warp's panels.
struct Panel {
  uint8_t* codes;
  uint8_t* scales;
};

// A warp's share of a slab, in shared memory.
struct Operands {
  Panel weights;
  const uint8_t* row_codes;
  const uint8_t* row_scales;
};

template <typename Format>
__device__ inline Panel PanelOf(const Matrix& matrix, uint32_t slab, uint32_t panel) {
  const size_t index = size_t{slab} * matrix.panels + panel;
  return {matrix.codes + index * Format::kShape.code_bytes,
          matrix.scales + index * Format::kShape.scale_bytes};
}

// A thread block's part of a product.
struct Share {
  Matrix weights;
  uint32_t first_panel;
  uint32_t first_row, end_row;  // It may have no rows.
};

// Divides a product into shares of kPanels by kRows.
template <uint32_t kPanels, uint32_t kRows>
class Shares {
 public:
  __device__ explicit Shares(const ProductParams& p)
      : p_(p),
        across_(DivideUp(p.weights.panels, kPanels)),
        down_(DivideUp(p.groups.list == nullptr ? p.rows : p.groups.max_rows, kRows)),
        count_(across_ * down_) {
    if (p.groups.list != nullptr) count_ *= *p.groups.count;
  }

  __device__ uint32_t count() const { return count_; }

  // Blocks that run at the same time share weights and rows, so that both stay in the L2 cache.
  __device__ Share operator[](uint32_t index) const {
    constexpr uint32_t kBand = 16;
    ExpertGroup group = {0, 0, p_.rows};
    if (p_.groups.list != nullptr) {
      group = p_.groups.list[index / (across_ * down_)];
      index %= across_ * down_;
    }
    const uint32_t first = index / (kBand * across_) * kBand;
    const uint32_t height = down_ - first < kBand ? down_ - first : kBand;
    const uint32_t in_band = index - first * across_;
    Share share = {p_.weights, in_band / height * kPanels,
                   group.begin + (first + in_band % height) * kRows, group.end};
    share.weights.codes += group.expert * p_.weights.expert_bytes;
    share.weights.scales += group.expert * p_.weights.expert_bytes;
    return share;
  }

 private:
  const ProductParams& p_;
  const uint32_t across_, down_;
  uint32_t count_;
};

// Stores a lane's sums for one panel and kTiles tiles.
template <int kTiles, int kLaneRows>
__device__ inline void StoreSums(const ProductParams& p, uint32_t panel, uint32_t first_row,
                                 uint32_t end_row, const float2 (&sums)[kTiles][kLaneRows]) {
  if (panel >= p.weights.panels) return;
  const uint32_t own_row = first_row + Lane() % 4 * kLaneRows;
  float* const out =
      p.out + size_t{own_row} * p.out_stride + panel * kPanelOutputs + Lane() / 4 * 2;
#pragma unroll
  for (int i = 0; i < kTiles * kLaneRows; ++i) {
    const uint32_t row = i / kLaneRows * 4 * kLaneRows + i % kLaneRows;
    if (own_row + row < end_row) {
      At<float2>(out + row * p.out_stride) = sums[i / kLaneRows][i % kLaneRows];
    }
  }
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_OPERANDS_H_
