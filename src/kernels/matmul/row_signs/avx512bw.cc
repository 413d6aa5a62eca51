#include <immintrin.h>

#include "kernels/matmul/row_signs.h"

namespace kvasir::row_signs {
namespace {
// The order of these matters.
// clang-format off
#include "kernels/simd/register512.inl"
#include "kernels/simd/vec16_avx512.inl"
#include "kernels/simd/with_constant.inl"
#include "kernels/matmul/row_signs/product.inl"
// clang-format on
}  // namespace

const MatMulFn kAvx512bwMatMul = MatMul;

}  // namespace kvasir::row_signs
