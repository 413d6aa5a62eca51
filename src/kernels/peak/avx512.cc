#include <immintrin.h>

#include "kernels/peak/table.h"

namespace kvasir {
namespace {

// Independent sums. In theory 10 hide a latency of 5 cycles at 2 operations a cycle, but they
// measured a sixth too little.
constexpr int kChains = 16;

// Keeps the compiler from folding the passes of a loop into one.
#if defined(__AVX512F__)
#define KV_KEEP(sum) asm volatile("" : "+v"(sum))
#else  // tests/avx512 compiles this file for AVX2.
#define KV_KEEP(sum) asm volatile("" : "+m"(sum))
#endif

uint64_t Int8Loop(int passes) {
  __m512i sums[kChains];
#pragma GCC unroll 16
  for (int i = 0; i < kChains; ++i) sums[i] = _mm512_set1_epi32(i);
  const __m512i a = _mm512_set1_epi8(3);
  const __m512i b = _mm512_set1_epi8(5);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (int i = 0; i < kChains; ++i) {
      sums[i] = _mm512_dpbusd_epi32(sums[i], a, b);
      KV_KEEP(sums[i]);
    }
  }
#pragma GCC unroll 16
  for (int i = 1; i < kChains; ++i) sums[0] = _mm512_add_epi32(sums[0], sums[i]);
  alignas(64) uint64_t lanes[8];
  _mm512_store_si512(lanes, sums[0]);
  return lanes[0];
}

uint64_t FloatLoop(int passes) {
  __m512 sums[kChains];
#pragma GCC unroll 16
  for (int i = 0; i < kChains; ++i) sums[i] = _mm512_set1_ps(static_cast<float>(i));
  const __m512 a = _mm512_set1_ps(0.5f);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (int i = 0; i < kChains; ++i) {
      sums[i] = _mm512_fmadd_ps(sums[i], a, a);
      KV_KEEP(sums[i]);
    }
  }
#pragma GCC unroll 16
  for (int i = 1; i < kChains; ++i) sums[0] = _mm512_add_ps(sums[0], sums[i]);
  // Through memory: g++ 12 warns about the intrinsic that takes the low lanes.
  alignas(64) float lanes[16];
  _mm512_store_ps(lanes, sums[0]);
  return static_cast<uint64_t>(lanes[0]);
}

constexpr PeakLoop kInt8 = {Int8Loop, 64 * kChains};

}  // namespace

const PeakTable kPeakAvx512 = {{kInt8, kInt8, kInt8, kInt8}, {FloatLoop, 16 * kChains}};

}  // namespace kvasir
