// AVX-512 without VNNI: AVX2's records and arithmetic, in tiles of twice the width. See layout.h for
// the bytes and for why nothing but plain C headers and intrinsics is included here.
#include <immintrin.h>

#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

constexpr bool kVnni = false;
#include "kernels/simd/register512.inl"
#include "kernels/simd/vec16_avx512.inl"
// The products need both.
#include "kernels/matmul/avx2.inl"

// Few rows wait for memory, so they keep the loops of AVX2.
void WideMatMul(WeightFormat format, const MatMulArgs& args) {
  if (args.rows <= kManyRowsTile) return kAvx2Kernels.mat_mul(format, args);
  MatMul(format, args);
}

}  // namespace

const Kernels kAvx512bwKernels = {kManyRowsTile, WideMatMul, QuantizeRow};

}  // namespace kvasir::matmul
