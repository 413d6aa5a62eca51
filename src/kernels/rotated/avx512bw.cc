// R8 with AVX-512 without VNNI: the int16 lanes of AVX2, in registers of twice the width.
#include <immintrin.h>

#include "kernels/rotated/layout.h"

namespace kvasir::rotated {
namespace {

#include "kernels/rotated/cursor.inl"
#include "kernels/rotated/round.inl"
#include "kernels/simd/register512.inl"
#include "kernels/simd/vec16_avx512.inl"

constexpr int kTileRows = 6, kTilePanels = 2, kGroupRows = 1, kTurns = 1;

KV_INLINE void AddLine(__m512i (&lanes)[1], const __m512i (&line)[1], const int8_t* codes) {
  lanes[0] = AddByteProducts(lanes[0], line[0], _mm512_set1_epi32(FourBytes(codes)));
}

KV_INLINE V ToFloats(const __m512i (&sums)[1]) { return _mm512_cvtepi32_ps(sums[0]); }

#include "kernels/rotated/avx2.inl"
#include "kernels/rotated/product.inl"

}  // namespace

const Kernels kAvx512bwKernels = {RoundAnySpan, MatMul};

}  // namespace kvasir::rotated
