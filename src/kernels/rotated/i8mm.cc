// R8 with smmla. A register of sums has two outputs of one row, then the same of the next row.
#include <arm_neon.h>

#include "kernels/rotated/layout.h"

namespace kvasir::rotated {
namespace {

#include "kernels/rotated/cursor.inl"
#include "kernels/rotated/round.inl"
#include "kernels/simd/vec16_neon.inl"

constexpr int kGroupRows = 2;

KV_INLINE int32x4_t Dot(int32x4_t sums, int8x16_t rows, int8x16_t weights) {
  return vmmlaq_s32(sums, rows, weights);
}

KV_INLINE int32x4_t Outputs(int32x4_t a, int32x4_t b, int row) {
  const int64x2_t x = vreinterpretq_s64_s32(a), y = vreinterpretq_s64_s32(b);
  return vreinterpretq_s32_s64(row == 0 ? vzip1q_s64(x, y) : vzip2q_s64(x, y));
}

#include "kernels/rotated/arm.inl"
#include "kernels/rotated/product.inl"

}  // namespace

const Kernels kI8mmKernels = {RoundAnySpan, MatMul};

}  // namespace kvasir::rotated
