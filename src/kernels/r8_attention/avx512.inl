// The operations of scalar.cc in registers of 512 bits. avx512.cc and avx512bw.cc include this inside
// their anonymous namespace, after the constant kVnni. Without VNNI, the sums are those of avx2.inl.

// The order of these matters.
// clang-format off
#include "kernels/simd/register512.inl"
#include "kernels/simd/vec16_avx512.inl"
#include "kernels/r8_attention/common.inl"
// clang-format on

constexpr int kTileStrips = 2;  // Eight independent sums hide the latency of a dot product.

using Ints = __m512i;
using Line = __m512i;

KV_INLINE Line LoadLine(const uint8_t* p) { return _mm512_loadu_si512(p); }
KV_INLINE V ToFloat(Ints x) { return _mm512_cvtepi32_ps(x); }

// In assembly, because g++ 12 would finish one sum after the other, and keep all lines on the stack.
KV_INLINE Ints AddProducts(Ints sum, Ints unsigned_bytes, Ints signed_bytes) {
  if constexpr (!kVnni) return AddByteProducts(sum, unsigned_bytes, signed_bytes);
#if defined(__AVX512F__)
  __asm__("vpdpbusd %2, %1, %0" : "+v"(sum) : "v"(unsigned_bytes), "v"(signed_bytes));
  return sum;
#else  // tests/avx512 compiles this file for AVX2.
  return _mm512_dpbusd_epi32(sum, unsigned_bytes, signed_bytes);
#endif
}

KV_INLINE Ints BeginRow(const R8Query& row) { return _mm512_set1_epi32(kVnni ? row.start : 0); }
KV_INLINE Ints BeginSpan(Ints total, const R8Query& row, int64_t span) {
  return kVnni ? total : _mm512_set1_epi32(ReadInt(row.group_start[span]));
}
KV_INLINE void Dot(Ints& sum, Line keys, const int8_t* query, int step) {
  sum = AddProducts(sum, keys, _mm512_set1_epi32(ReadInt(query + 4 * step)));
}
KV_INLINE Ints EndSpan(Ints total, Ints sum, const R8Query& row, int64_t span) {
  return kVnni ? sum : _mm512_add_epi32(total, _mm512_madd_epi16(sum, _mm512_set1_epi16(1)));
}

KV_INLINE Ints BeginRow(const Weights& row) { return _mm512_setzero_si512(); }
KV_INLINE Ints BeginSpan(Ints total, const Weights& row, int64_t span) {
  return _mm512_setzero_si512();
}
KV_INLINE void Dot(Ints& sum, Line values, const uint8_t* weights, int step) {
  const Ints four = _mm512_set1_epi32(ReadInt(weights + 4 * step));
  sum = step == 0 && !kVnni ? _mm512_maddubs_epi16(four, values) : AddProducts(sum, four, values);
}
KV_INLINE Ints EndSpan(Ints total, Ints sum, const Weights& row, int64_t span) {
  const int16_t* const factor = row.factor + 2 * span;
  return _mm512_add_epi32(total, kVnni
                                     ? _mm512_mullo_epi32(sum, _mm512_set1_epi32(*factor))
                                     : _mm512_madd_epi16(sum, _mm512_set1_epi32(ReadInt(factor))));
}

KV_INLINE V LowBitsAsExponent(V x) {
  return _mm512_castsi512_ps(_mm512_slli_epi32(_mm512_castps_si512(x), 23));
}

KV_INLINE void StoreCodes(V first, V second, Weights& row, int64_t span) {
  auto* const to = reinterpret_cast<__m128i*>(row.codes + span * kR8Span);
  _mm_store_si128(to, _mm512_cvtepi32_epi8(_mm512_cvtps_epi32(first)));
  _mm_store_si128(to + 1, _mm512_cvtepi32_epi8(_mm512_cvtps_epi32(second)));
}

#include "kernels/r8_attention/chunk.inl"
