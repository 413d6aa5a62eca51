// The operations of scalar.cc in registers of 256 bits. avx2.cc and avx_vnni.cc include this inside
// their anonymous namespace, after the constant kVnni. Without VNNI, a span's sums are two int16 for
// each column, one for each group.

// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_avx2.inl"
#include "kernels/r8_attention/common.inl"
// clang-format on

constexpr int kTileStrips = 1;

struct Ints {
  __m256i lo, hi;
};
using Line = Ints;

KV_INLINE Ints SetInts(int32_t x) { return {_mm256_set1_epi32(x), _mm256_set1_epi32(x)}; }
KV_INLINE V ToFloat(Ints x) { return {_mm256_cvtepi32_ps(x.lo), _mm256_cvtepi32_ps(x.hi)}; }
KV_INLINE Line LoadLine(const uint8_t* p) {
  const auto* const halves = reinterpret_cast<const __m256i*>(p);
  return {_mm256_loadu_si256(halves), _mm256_loadu_si256(halves + 1)};
}

// Adds the products of unsigned bytes `u` and signed bytes `s`. In assembly, because the tests can
// emulate only the form of vpdpbusd with three registers. Without VNNI, g++ 12 would reorder the
// additions until the registers run out. Zen 3 is also 7 % faster if they come in pairs.
KV_INLINE Ints AddProducts(Ints sum, Ints u, Ints s) {
  __m256i lo = sum.lo, hi = sum.hi;
  if constexpr (kVnni) {
    __asm__("%{vex%} vpdpbusd %2, %1, %0" : "+x"(lo) : "x"(u.lo), "x"(s.lo));
    __asm__("%{vex%} vpdpbusd %2, %1, %0" : "+x"(hi) : "x"(u.hi), "x"(s.hi));
  } else {
    __asm__ volatile("vpaddw %2, %0, %0; vpaddw %3, %1, %1"
                     : "+&x"(lo), "+x"(hi)
                     : "x"(_mm256_maddubs_epi16(u.lo, s.lo)),
                       "x"(_mm256_maddubs_epi16(u.hi, s.hi)));
  }
  return {lo, hi};
}

// total + sum * factor, where each int16 of `by` holds the factor.
KV_INLINE Ints AddScaled(Ints total, Ints sum, __m256i by) {
  const auto scaled = [by](__m256i x) {
    return kVnni ? _mm256_mullo_epi32(x, _mm256_srli_epi32(by, 16)) : _mm256_madd_epi16(x, by);
  };
  return {_mm256_add_epi32(total.lo, scaled(sum.lo)), _mm256_add_epi32(total.hi, scaled(sum.hi))};
}

KV_INLINE Ints BeginRow(const R8Query& row) { return SetInts(kVnni ? row.start : 0); }
KV_INLINE Ints BeginSpan(Ints total, const R8Query& row, int64_t span) {
  return kVnni ? total : SetInts(ReadInt(row.group_start[span]));
}
KV_INLINE void Dot(Ints& sum, Line keys, const int8_t* query, int step) {
  sum = AddProducts(sum, keys, SetInts(ReadInt(query + 4 * step)));
}
KV_INLINE Ints EndSpan(Ints total, Ints sum, const R8Query& row, int64_t span) {
  return kVnni ? sum : AddScaled(total, sum, _mm256_set1_epi16(1));
}

KV_INLINE Ints BeginRow(const Weights& row) { return SetInts(0); }
KV_INLINE Ints BeginSpan(Ints total, const Weights& row, int64_t span) { return SetInts(0); }
KV_INLINE void Dot(Ints& sum, Line values, const uint8_t* weights, int step) {
  const Ints four = SetInts(ReadInt(weights + 4 * step));
  if (step == 0 && !kVnni) {
    sum = {_mm256_maddubs_epi16(four.lo, values.lo), _mm256_maddubs_epi16(four.hi, values.hi)};
  } else {
    sum = AddProducts(sum, four, values);
  }
}
KV_INLINE Ints EndSpan(Ints total, Ints sum, const Weights& row, int64_t span) {
  __m256i by;  // g++ 12 would take a detour through an integer register.
  __asm__("vpbroadcastd %1, %0"
          : "=x"(by)
          : "m"(*reinterpret_cast<const char(*)[4]>(row.factor + 2 * span)));
  return AddScaled(total, sum, by);
}

KV_INLINE V LowBitsAsExponent(V x) {
  return {_mm256_castsi256_ps(_mm256_slli_epi32(_mm256_castps_si256(x.lo), 23)),
          _mm256_castsi256_ps(_mm256_slli_epi32(_mm256_castps_si256(x.hi), 23))};
}

KV_INLINE void StoreCodes(V first, V second, Weights& row, int64_t span) {
  const auto words = [](V x) {
    return _mm256_packs_epi32(_mm256_cvtps_epi32(x.lo), _mm256_cvtps_epi32(x.hi));
  };
  // Packing works within halves of a register, so the order must be restored.
  const __m256i bytes = _mm256_packus_epi16(words(first), words(second));
  _mm256_store_si256(reinterpret_cast<__m256i*>(row.codes) + span,
                     _mm256_permutevar8x32_epi32(bytes, _mm256_setr_epi32(0, 4, 1, 5, 2, 6, 3, 7)));
}

#include "kernels/r8_attention/chunk.inl"
