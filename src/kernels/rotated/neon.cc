// R8 with sdot. A register of sums has two partial sums each of two outputs.
#include <arm_neon.h>

#include "kernels/rotated/layout.h"

namespace kvasir::rotated {
namespace {

#include "kernels/rotated/cursor.inl"
#include "kernels/rotated/round.inl"
#include "kernels/simd/vec16_neon.inl"

constexpr int kGroupRows = 1;

KV_INLINE int32x4_t Dot(int32x4_t sums, int8x16_t rows, int8x16_t weights) {
  return vdotq_s32(sums, rows, weights);
}

KV_INLINE int32x4_t Outputs(int32x4_t a, int32x4_t b, int /*row*/) { return vpaddq_s32(a, b); }

#include "kernels/rotated/arm.inl"
#include "kernels/rotated/product.inl"

}  // namespace

const Kernels kNeonKernels = {RoundAnySpan, MatMul};

}  // namespace kvasir::rotated
