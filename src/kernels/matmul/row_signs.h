// Q8_0 times a few rows, straight from the packed bytes, for x86 without VNNI. Internal to kernels/.
//
// vpmaddubsw needs one unsigned operand. The general kernel (matmul/avx2.inl) uses the weights'
// magnitudes, so it must unpack every weight, and only many rows repay that. This kernel uses the
// activations' magnitudes, and moves their signs to the weights. It splits each 32-block of the rows
// once for a *sweep* of several panels, on its stack. So it needs no scratch memory.
//
// Its integer sums, and so its bits, are those of the other kernels (matmul/matmul.inl).
// Thread: pure functions. As in matmul/layout.h, nothing here may be inline code.
#ifndef KVASIR_KERNELS_MATMUL_ROW_SIGNS_H_
#define KVASIR_KERNELS_MATMUL_ROW_SIGNS_H_

#include "kernels/matmul/layout.h"

namespace kvasir::row_signs {

// Fewer rows are limited by memory bandwidth. With more, the general kernel is about as fast.
constexpr uint32_t kMinRows = 3;
constexpr uint32_t kMaxRows = 64;
constexpr uint32_t kMaxWideRows = 48;  // With registers of 512 bits.

// Fewer panels do not repay splitting the rows. More would not fit into the first-level cache, with
// their sums and the weights that are prefetched.
constexpr uint32_t kMinSweepPanels = 4;
constexpr uint32_t kMaxSweepPanels = 8;

// Computes all rows. REQUIRES: the weights are Q8_0, and kMinRows <= args.rows <= kMaxRows.
using MatMulFn = void (*)(const matmul::MatMulArgs& args);
extern const MatMulFn kAvx2MatMul;
extern const MatMulFn kAvx512bwMatMul;

}  // namespace kvasir::row_signs

#endif  // KVASIR_KERNELS_MATMUL_ROW_SIGNS_H_
