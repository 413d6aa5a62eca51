// R8 with AVX2. The products of a block are added in int16 lanes; layout.h says why they fit.
#include <immintrin.h>

#include "kernels/rotated/layout.h"

namespace kvasir::rotated {
namespace {

#include "kernels/rotated/cursor.inl"
#include "kernels/rotated/round.inl"
#include "kernels/simd/register256.inl"
#include "kernels/simd/vec16_avx2.inl"

// Six rows would fit, but four leave registers for some of the int32 sums, which is faster.
constexpr int kTileRows = 4, kTilePanels = 1, kGroupRows = 1, kTurns = 2;

// Adds the products of a line with four activations. This is assembly because g++ 12 would reorder the
// additions until the registers run out. Two multiplications in a row are the fastest order on Zen 3.
KV_INLINE void AddLine(__m256i (&lanes)[2], const __m256i (&line)[2], const int8_t* codes) {
  __m256i first, second;
  __asm__ volatile(
      "vpbroadcastd %6, %3\n"
      "vpmaddubsw %3, %4, %2\n"
      "vpmaddubsw %3, %5, %3\n"
      "vpaddw %2, %0, %0\n"
      "vpaddw %3, %1, %1"
      : "+x"(lanes[0]), "+x"(lanes[1]), "=&x"(first), "=&x"(second)
      : "x"(line[0]), "x"(line[1]), "m"(*reinterpret_cast<const int8_t(*)[4]>(codes)));
}

KV_INLINE V ToFloats(const __m256i (&sums)[2]) {
  return {_mm256_cvtepi32_ps(sums[0]), _mm256_cvtepi32_ps(sums[1])};
}

#include "kernels/rotated/avx2.inl"
#include "kernels/rotated/product.inl"

}  // namespace

const Kernels kAvx2Kernels = {RoundAnySpan, MatMul};

}  // namespace kvasir::rotated
