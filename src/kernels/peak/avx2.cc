#include <immintrin.h>

#include "kernels/peak/table.h"

namespace kvasir {
namespace {

#include "kernels/simd/register256.inl"
// The loops need those registers.
#include "kernels/peak/avx2.inl"

uint64_t VnniLoop(int passes) {
  __m256i sums[kChains] = {};
  const __m256i a = _mm256_set1_epi8(3);
  const __m256i b = _mm256_set1_epi8(5);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (__m256i& sum : sums)
      asm volatile("%{vex%} vpdpbusd %2, %1, %0" : "+x"(sum) : "x"(a), "x"(b));
  }
#pragma GCC unroll 16
  for (int i = 1; i < kChains; ++i) sums[0] = _mm256_add_epi32(sums[0], sums[i]);
  return static_cast<uint32_t>(_mm256_cvtsi256_si32(sums[0]));
}

constexpr PeakLoop kVnni = {VnniLoop, 32 * kChains};

}  // namespace

const PeakTable kPeakAvx2 = kTable;
const PeakTable kPeakAvxVnni = {{kVnni, kVnni, kVnni, kVnni}, kFloat};

}  // namespace kvasir
