#include <immintrin.h>

#include "kernels/peak/table.h"

namespace kvasir {
namespace {

constexpr int kChains = 12;         // AVX2 has 16 registers, and the operands need four.
constexpr int kProductsInPass = 8;  // As in a block of 32 weights.

// AVX2 multiplies bytes into 16-bit sums, and needs a second multiplication to widen these. Small
// codes let kProducts products share that one.
template <int kProducts>
uint64_t Int8Loop(int passes) {
  __m256i sums[kProductsInPass / kProducts];
#pragma GCC unroll 16
  for (__m256i& sum : sums) sum = _mm256_setzero_si256();
  __m256i a = _mm256_set1_epi8(3);
  const __m256i b = _mm256_set1_epi8(5);
  const __m256i ones = _mm256_set1_epi16(1);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (__m256i& sum : sums) {
      __m256i pairs = _mm256_setzero_si256();
#pragma GCC unroll 16
      for (int i = 0; i < kProducts; ++i) {
        asm volatile("" : "+x"(a));  // Else the compiler computes the product once.
        pairs = _mm256_add_epi16(pairs, _mm256_maddubs_epi16(a, b));
      }
      sum = _mm256_add_epi32(sum, _mm256_madd_epi16(pairs, ones));
    }
  }
  __m256i all = _mm256_setzero_si256();
#pragma GCC unroll 16
  for (const __m256i& sum : sums) all = _mm256_add_epi32(all, sum);
  return static_cast<uint64_t>(_mm_cvtsi128_si64(_mm256_castsi256_si128(all)));
}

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

uint64_t FloatLoop(int passes) {
  __m256 sums[kChains];
#pragma GCC unroll 16
  for (int i = 0; i < kChains; ++i) sums[i] = _mm256_set1_ps(static_cast<float>(i));
  const __m256 a = _mm256_set1_ps(0.5f);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (int i = 0; i < kChains; ++i) {
      sums[i] = _mm256_fmadd_ps(sums[i], a, a);
      asm volatile("" : "+x"(sums[i]));
    }
  }
#pragma GCC unroll 16
  for (int i = 1; i < kChains; ++i) sums[0] = _mm256_add_ps(sums[0], sums[i]);
  return static_cast<uint64_t>(_mm_cvtss_f32(_mm256_castps256_ps128(sums[0])));
}

template <int kProducts>
constexpr PeakLoop kInt8 = {Int8Loop<kProducts>, 32 * kProductsInPass};
constexpr PeakLoop kVnni = {VnniLoop, 32 * kChains};
constexpr PeakLoop kFloat = {FloatLoop, 8 * kChains};

}  // namespace

// 16 bits hold 8 products of pairs with codes of 4 bits, 4 with 5 bits and 2 with 6 bits.
const PeakTable kPeakAvx2 = {{kInt8<8>, kInt8<4>, kInt8<2>, kInt8<1>}, kFloat};
const PeakTable kPeakAvxVnni = {{kVnni, kVnni, kVnni, kVnni}, kFloat};

}  // namespace kvasir
