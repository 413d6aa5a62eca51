// AVX2 with the dot product of AVX-VNNI. See layout.h for the bytes and for why nothing but plain C
// headers and intrinsics is included here.
#include <immintrin.h>

#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

constexpr bool kVnni = true;
#include "kernels/simd/register256.inl"
#include "kernels/simd/vec16_avx2.inl"
// The products need both.
#include "kernels/matmul/avx2.inl"

}  // namespace

const Kernels kAvxVnniKernels = {kManyRowsTile, MatMul<>, QuantizeRow};

}  // namespace kvasir::matmul
