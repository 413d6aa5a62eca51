// The AVX-512 intrinsics that the kernels use, computed with AVX2.
//
// The compiler includes this file in front of each avx512*.cc and amx.cc. The kernels are in namespace kvasir, so
// these names hide the compiler's own. A kernel that uses an intrinsic which is missing here does not
// compile.
#ifndef KVASIR_TESTS_AVX512_ON_AVX2_H_
#define KVASIR_TESTS_AVX512_ON_AVX2_H_

#include <immintrin.h>

#include <cstdint>

// NOLINTBEGIN(clang-diagnostic-reserved-*): the names are Intel's.

// Without inlining, the kernels compile in a fraction of the time.
#define always_inline unused

// Compilers define some intrinsics as macros.
#undef _mm256_permutexvar_epi32
#undef _mm512_cmp_ps_mask
#undef _mm512_cvtps_ph
#undef _mm512_extractf32x8_ps
#undef _mm512_extracti64x4_epi64
#undef _mm512_inserti64x4
#undef _mm512_permute_ps
#undef _mm512_setr_epi32
#undef _mm512_shuffle_f32x4
#undef _mm512_shuffle_ps
#undef _mm512_slli_epi16
#undef _mm512_slli_epi32
#undef _mm512_srli_epi16
#undef _mm512_srli_epi32

// The kernels are not optimized, but they spend most of their time in these few functions.
#ifndef __clang__
#pragma GCC push_options
#pragma GCC optimize("O2")
#endif

namespace kvasir {
namespace {

// A register of 512 bits.
union __attribute__((aligned(64), may_alias)) Z {
  float f[16];
  int32_t i[16];
  uint8_t b[64];
  int64_t q[8];
  __m256 ps[2];
  __m256i si[2];
  __m256d pd[2];
  __m128i x[4];
};
using __m512 = Z;
using __m512i = Z;
using __m512d = Z;
using A = const Z&;

// Stops the program where the real instruction would fault.
template <typename T>
T* Aligned(T* p) {
  return reinterpret_cast<uintptr_t>(p) % 64 == 0 ? p : (__builtin_trap(), p);
}

// Defines an intrinsic by the value of lane k of its result.
#define LANES(name, parameters, field, ...)                                          \
  inline Z _mm512_##name parameters {                                                \
    Z r;                                                                             \
    for (int k = 0; k < int{64 / sizeof(r.field[0])}; ++k) r.field[k] = __VA_ARGS__; \
    return r;                                                                        \
  }
#define HALVES(name, field) LANES(name, (A a, A b), field, _mm256_##name(a.field[k], b.field[k]))
#define CAST(name) \
  inline Z _mm512_##name(A a) { return a; }

HALVES(add_ps, ps)
HALVES(sub_ps, ps)
HALVES(mul_ps, ps)
HALVES(div_ps, ps)
HALVES(max_ps, ps)
HALVES(min_ps, ps)
HALVES(xor_ps, ps)
HALVES(add_epi32, si)
HALVES(sub_epi32, si)
HALVES(add_epi16, si)
HALVES(add_epi8, si)
HALVES(sub_epi8, si)
HALVES(mullo_epi16, si)
HALVES(mulhi_epu16, si)
HALVES(madd_epi16, si)
HALVES(maddubs_epi16, si)
HALVES(max_epi32, si)
HALVES(mullo_epi32, si)
HALVES(max_epu16, si)
HALVES(shuffle_epi8, si)
HALVES(unpacklo_pd, pd)
HALVES(unpackhi_pd, pd)
CAST(castpd_ps)
CAST(castps_pd)
CAST(castps_si512)
CAST(castsi512_ps)
LANES(and_si512, (A a, A b), si, a.si[k] & b.si[k])
LANES(or_si512, (A a, A b), si, a.si[k] | b.si[k])
LANES(xor_si512, (A a, A b), si, a.si[k] ^ b.si[k])
LANES(andnot_si512, (A a, A b), si, ~a.si[k] & b.si[k])
LANES(abs_epi8, (A a), si, _mm256_abs_epi8(a.si[k]))
LANES(slli_epi16, (A a, int n), si, _mm256_slli_epi16(a.si[k], n))
LANES(srli_epi16, (A a, int n), si, _mm256_srli_epi16(a.si[k], n))
LANES(slli_epi32, (A a, int n), si, _mm256_slli_epi32(a.si[k], n))
LANES(srli_epi32, (A a, int n), si, _mm256_srli_epi32(a.si[k], n))
LANES(fmadd_ps, (A a, A b, A c), ps, _mm256_fmadd_ps(a.ps[k], b.ps[k], c.ps[k]))
LANES(fmsub_ps, (A a, A b, A c), ps, _mm256_fmsub_ps(a.ps[k], b.ps[k], c.ps[k]))
LANES(fnmsub_ps, (A a, A b, A c), ps, _mm256_fnmsub_ps(a.ps[k], b.ps[k], c.ps[k]))
LANES(scalef_ps, (A a, A n), f, float(a.f[k] * __builtin_exp2(__builtin_floor(n.f[k]))))
inline __m256i OddProducts(__m256i u, __m256i s) {
  return _mm256_madd_epi16(_mm256_srli_epi16(u, 8), _mm256_srai_epi16(s, 8));
}
LANES(dpbusd_epi32, (A sum, A u, A s), si,
      _mm256_add_epi32(_mm256_add_epi32(sum.si[k], OddProducts(u.si[k], s.si[k])),
                       OddProducts(_mm256_slli_epi16(u.si[k], 8), _mm256_slli_epi16(s.si[k], 8))))
LANES(setzero_ps, (), si, __m256i{})
LANES(setzero_si512, (), si, __m256i{})
LANES(set1_ps, (float v), ps, _mm256_set1_ps(v))
LANES(set1_epi8, (char v), si, _mm256_set1_epi8(v))
LANES(set1_epi16, (int16_t v), si, _mm256_set1_epi16(v))
LANES(set1_epi32, (int v), si, _mm256_set1_epi32(v))
LANES(set1_epi64, (int64_t v), q, v)
LANES(broadcast_i32x4, (__m128i v), x, v)
LANES(broadcast_i64x4, (__m256i v), si, v)
LANES(castps256_ps512, (__m256 v), ps,
      k == 0 ? v : _mm256_set1_ps(__builtin_nanf("")))  // Undefined: poisoned.
LANES(castsi256_si512, (__m256i v), si, k == 0 ? v : ~__m256i{})
LANES(inserti64x4, (A a, __m256i v, int at), si, k == at ? v : a.si[k])
LANES(cvtepi32_ps, (A a), ps, _mm256_cvtepi32_ps(a.si[k]))
LANES(cvtps_epi32, (A a), si, _mm256_cvtps_epi32(a.ps[k]))
LANES(cvtepi8_epi32, (__m128i v), i, __v16qs(v)[k])
LANES(cvtepu8_epi32, (__m128i v), i, __v16qu(v)[k])
LANES(cvtepu16_epi32, (__m256i v), i, __v16hu(v)[k])
LANES(cvtph_ps, (__m256i v), ps, _mm256_cvtph_ps(Z{.si = {v}}.x[k]))
LANES(loadu_si512, (const void* p), si, _mm256_loadu_si256(static_cast<const __m256i*>(p) + k))
LANES(maskz_loadu_ps, (__mmask16 m, const float* p), f, m >> k & 1 ? p[k] : 0)
LANES(maskz_loadu_epi8, (__mmask64 m, const void* p), b,
      m >> k & 1 ? static_cast<const uint8_t*>(p)[k] : 0)
LANES(mask_blend_ps, (__mmask16 m, A a, A b), i, (m >> k & 1 ? b : a).i[k])
LANES(mask_shuffle_epi8, (A old, __mmask64 m, A a, A at), b,
      !(m >> k & 1)   ? old.b[k]
      : at.b[k] & 128 ? 0
                      : a.b[(k & 48) | (at.b[k] & 15)])
constexpr int64_t kOnes = 0x0101010101010101;
inline __m256i HasBits(__m256i v, __m256i bits) { return _mm256_cmpeq_epi8(v & bits, bits); }
// Each byte takes the mask's byte that has its bit, and tests that bit.
LANES(movm_epi8, (__mmask64 m), si,
      HasBits(_mm256_shuffle_epi8(_mm256_set1_epi32(m >> 32 * k),
                                  _mm256_setr_epi64x(0, kOnes, 2 * kOnes, 3 * kOnes)),
              _mm256_set1_epi64x(0x8040201008040201)))
LANES(mask_sub_epi8, (A old, __mmask64 m, A a, A b), si,
      _mm256_blendv_epi8(old.si[k], _mm256_sub_epi8(a.si[k], b.si[k]), _mm512_movm_epi8(m).si[k]))
LANES(permutexvar_epi32, (A at, A a), i, a.i[at.i[k] & 15])
LANES(permutexvar_ps, (A at, A a), i, a.i[at.i[k] & 15])
LANES(shuffle_ps, (A a, A b, int at), i, (k & 2 ? b : a).i[(k & 12) | (at >> k % 4 * 2 & 3)])
LANES(shuffle_f32x4, (A a, A b, int at), x, (k & 2 ? b : a).x[at >> k * 2 & 3])

inline Z operator&(A a, A b) { return _mm512_and_si512(a, b); }
inline Z operator|(A a, A b) { return _mm512_or_si512(a, b); }
inline Z _mm512_permute_ps(A a, int at) { return _mm512_shuffle_ps(a, a, at); }
inline Z _mm512_maskz_scalef_ps(__mmask16 m, A a, A n) {
  return _mm512_mask_blend_ps(m, Z{}, _mm512_scalef_ps(a, n));
}
inline Z _mm512_setr_epi32(auto... v) { return {.i = {int(v)...}}; }
inline Z _mm512_loadu_ps(const void* p) { return _mm512_loadu_si512(p); }
inline Z _mm512_load_ps(const void* p) { return _mm512_loadu_si512(Aligned(p)); }
inline Z _mm512_load_si512(const void* p) { return _mm512_loadu_si512(Aligned(p)); }
inline void _mm512_storeu_si512(void* p, Z a) { __builtin_memcpy(p, &a, 64); }
inline void _mm512_storeu_ps(void* p, A a) { _mm512_storeu_si512(p, a); }
inline void _mm512_store_ps(void* p, A a) { _mm512_storeu_si512(Aligned(p), a); }
inline void _mm512_store_si512(void* p, A a) { _mm512_storeu_si512(Aligned(p), a); }
inline void _mm512_mask_storeu_ps(float* p, __mmask16 m, A a) {
  for (int k = 0; k < 16; ++k)
    if (m >> k & 1) p[k] = a.f[k];
}
inline __m256 _mm512_castps512_ps256(A a) { return a.ps[0]; }
inline __m256i _mm512_castsi512_si256(A a) { return a.si[0]; }
inline __m256 _mm512_extractf32x8_ps(A a, int at) { return a.ps[at]; }
inline __m256i _mm512_extracti64x4_epi64(A a, int at) { return a.si[at]; }
inline __m128i _mm512_cvtepi32_epi8(A a) {
  __v16qu r{};
  for (int k = 0; k < 16; ++k) r[k] = a.i[k];
  return __m128i(r);
}
inline __m256i _mm512_cvtepi32_epi16(A a) {
  __v16hu r{};
  for (int k = 0; k < 16; ++k) r[k] = a.i[k];
  return __m256i(r);
}
inline __mmask64 _mm512_movepi8_mask(A a) {
  const uint32_t low = _mm256_movemask_epi8(a.si[0]), high = _mm256_movemask_epi8(a.si[1]);
  return __mmask64{high} << 32 | low;
}
inline int _mm512_reduce_add_epi32(A a) {
  uint32_t sum = 0;
  for (const int v : a.i) sum += v;
  return sum;
}

// The operations of kernels/simd/tile_registers.inl. They touch only the bytes that the shapes allow.
inline thread_local struct {
  size_t rows, depth;  // 0 without shapes.
  Z lines[8][16];
} tile_state;
struct TileShapes {
  TileShapes(uint32_t rows, uint32_t depth) {
    if (rows > 16 || depth > 64) __builtin_trap();
    tile_state.rows = rows;
    tile_state.depth = depth;
  }
  ~TileShapes() { tile_state.rows = tile_state.depth = 0; }
};
template <int kTile>
void ZeroTile() {
  for (Z& line : tile_state.lines[kTile]) line = {};
}
template <int kTile>
void LoadTile(const void* from, size_t stride) {
  for (size_t r = 0; r < (kTile >= 6 ? tile_state.depth / 4 : tile_state.rows); ++r) {
    __builtin_memcpy(&tile_state.lines[kTile][r], static_cast<const char*>(from) + r * stride,
                     kTile / 2 == 2 ? tile_state.depth : 64);
  }
}
template <int kTile>
void StoreTile(void* to, size_t stride) {
  for (size_t r = 0; r < tile_state.rows; ++r) {
    __builtin_memcpy(static_cast<char*>(to) + r * stride, &tile_state.lines[kTile][r], 64);
  }
}
template <typename RowByte, typename LineByte, int kSums, int kRows, int kLines>
void MultiplyTiles() {
#define ODD_BYTES(Byte, v) (Byte(-1) > 0 ? _mm256_srli_epi16(v, 8) : _mm256_srai_epi16(v, 8))
#define ODD_PRODUCTS(a, b) _mm256_madd_epi16(ODD_BYTES(RowByte, a), ODD_BYTES(LineByte, b))
  for (size_t r = 0; r < tile_state.rows; ++r) {
    for (size_t i = 0; i < tile_state.depth / 2; ++i) {
      const __m256i row = _mm256_set1_epi32(tile_state.lines[kRows][r].i[i / 2]);
      const __m256i line = tile_state.lines[kLines][i / 2].si[i % 2];
      __m256i& sum = tile_state.lines[kSums][r].si[i % 2];
      sum = _mm256_add_epi32(sum, ODD_PRODUCTS(row, line));
      sum = _mm256_add_epi32(sum,
                             ODD_PRODUCTS(_mm256_slli_epi16(row, 8), _mm256_slli_epi16(line, 8)));
    }
  }
}

// These pass a constant on to an instruction of AVX2.
#define _mm512_cvtps_ph(a, mode) \
  _mm256_set_m128i(_mm256_cvtps_ph((a).ps[1], mode), _mm256_cvtps_ph((a).ps[0], mode))
#define COMPARED(a, b, how, k) _mm256_movemask_ps(_mm256_cmp_ps((a).ps[k], (b).ps[k], how))
#define _mm512_cmp_ps_mask(a, b, how) \
  __mmask16(COMPARED(a, b, how, 0) | COMPARED(a, b, how, 1) << 8)
#define _mm256_mask_add_epi32(old, m, a, b) _mm256_blend_epi32(old, _mm256_add_epi32(a, b), m)
#define _mm256_mask_cvtepi32_ps(old, m, a) _mm256_blend_ps(old, _mm256_cvtepi32_ps(a), m)
#define _mm256_mask_mul_ps(old, m, a, b) _mm256_blend_ps(old, _mm256_mul_ps(a, b), m)
#define _mm256_permutexvar_epi32(at, a) _mm256_permutevar8x32_epi32(a, at)

}  // namespace
}  // namespace kvasir

#ifndef __clang__
#pragma GCC pop_options
#endif

// NOLINTEND(clang-diagnostic-reserved-*)

#endif  // KVASIR_TESTS_AVX512_ON_AVX2_H_
