// Compact panels with AVX2, for all vector instruction sets of x86. These share the codes and the
// scale of an activation record, and nothing else of it is read. matmul/matmul.inl has the numerics.
//
// The loads of indices and words limit the speed. A register holds four columns of eight rows.
#include <immintrin.h>

#include "kernels/matmul/compact_layout.h"

namespace kvasir::compact {
namespace {

#define KV_INLINE inline __attribute__((always_inline))

KV_INLINE __m128i Load128(const void* p) { return _mm_loadu_si128(static_cast<const __m128i*>(p)); }
KV_INLINE __m256i Load256(const void* p) {
  return _mm256_loadu_si256(static_cast<const __m256i*>(p));
}
KV_INLINE void Store256(void* p, __m256i v) { _mm256_storeu_si256(static_cast<__m256i*>(p), v); }
KV_INLINE __m256i Broadcast32(const void* p) { return _mm256_broadcastd_epi32(_mm_loadu_si32(p)); }
KV_INLINE __m256i Bytes(int value) { return _mm256_set1_epi8(static_cast<char>(value)); }

// Makes the compiler compute x here. Otherwise it loads far ahead, and runs out of registers.
KV_INLINE __m256i InOrder(__m256i x) {
  __asm__ volatile("" : "+x"(x));
  return x;
}

// The words of four indices. Gather instructions are slower on most processors.
template <typename Index>
KV_INLINE __m128i LookUpFour(const uint32_t* table, const Index* indices) {
  uint64_t four = 0;  // Shifts are cheaper than three more loads.
  __builtin_memcpy(&four, indices, 4 * sizeof(Index));
  const auto word = [&](size_t i) -> const uint32_t& {
    return table[static_cast<Index>(four >> 8 * sizeof(Index) * i)];
  };
  __m128i words = _mm_cvtsi32_si128(static_cast<int>(word(0)));
  // In assembly, because g++ would choose vpinsrd, which is slower on Zen 3.
  __asm__("vinsertps $0x10, %1, %0, %0" : "+x"(words) : "m"(word(1)));
  __asm__("vinsertps $0x20, %1, %0, %0" : "+x"(words) : "m"(word(2)));
  __asm__("vinsertps $0x30, %1, %0, %0" : "+x"(words) : "m"(word(3)));
  return words;
}

template <typename Index>
KV_INLINE __m256i LookUp(const uint32_t* table, const Index* indices) {
  return _mm256_set_m128i(LookUpFour(table, indices + 4), LookUpFour(table, indices));
}

// The indices of the eight 32-blocks that begin at `blocks`.
template <BookLayout kBook>
class Indices {
 public:
  KV_INLINE explicit Indices(const uint8_t* blocks) : blocks_(blocks) {
    if constexpr (kBook.top_bits != 0) {
      for (uint32_t b = 0; b < kSuperBlocks; ++b) Join(blocks + b * kBook.block_bytes, joined_[b]);
    }
  }

  // The words of entry e in rows 8 * part to 8 * part + 7 of block b.
  KV_INLINE __m256i Words(const uint32_t* table, size_t b, size_t e, size_t part) const {
    if constexpr (kBook.top_bits != 0) return LookUp(table, joined_[b][e / 2][part][e % 2]);
    return LookUp(table, blocks_ + b * kBook.block_bytes + 16 * e + 8 * part);
  }

 private:
  using Joined = uint16_t[kBook.entries / 2][2][2][8];

  // Two entries at a time, one in each half of a register.
  static KV_INLINE void Join(const uint8_t* block, Joined& joined) {
#pragma GCC unroll 4
    for (int e = 0; e < int{kBook.entries}; e += 2) {
      const int bit = e * int{kBook.top_bits};
      const __m256i low = Load256(block + 16 * e);
      const __m256i tops =
          _mm256_broadcastsi128_si256(Load128(block + kBook.tops_at + bit / 8 * 16));
      const __m256i shifts =
          _mm256_set_m128i(_mm_set1_epi32(bit % 8 + kBook.top_bits), _mm_set1_epi32(bit % 8));
      const __m256i top = _mm256_srlv_epi32(tops, shifts) & Bytes((1 << kBook.top_bits) - 1);
      Store256(joined[e / 2][0], _mm256_unpacklo_epi8(low, top));
      Store256(joined[e / 2][1], _mm256_unpackhi_epi8(low, top));
    }
  }

  const uint8_t* const blocks_;
  alignas(32) Joined joined_[kSuperBlocks];
};

template <BookLayout kBook>
KV_INLINE void Prefetch(const uint8_t* block) {
  for (uint32_t at = 0; at < kBook.block_bytes; at += 64) {
    __builtin_prefetch(block + 2 * matmul::kNearBytes + at);
  }
}

// The scales of a block as in wide panels: u8 [2 halves][16].
template <BookLayout kBook>
KV_INLINE __m256i WideScalesOf(const uint8_t* block) {
  const uint8_t* const nibbles = block + kBook.scales_at;
  const __m256i twice =
      kBook.scales == 2
          ? _mm256_srlv_epi64(_mm256_broadcastsi128_si256(Load128(nibbles)), __m256i{0, 0, 4, 4})
          : _mm256_srlv_epi64(_mm256_broadcastq_epi64(_mm_loadu_si64(nibbles)),
                              __m256i{0, 4, 0, 4});
  return (_mm256_slli_epi16(twice, 1) & Bytes(30)) | Bytes(1);
}

// A WidenFn.
template <BookLayout kBook>
void Widen(const uint32_t* codes, const uint8_t* panel, uint32_t cols, uint8_t* __restrict wide) {
  for (uint32_t col = 0; col < cols; col += kSuperCols, wide += kWideSuperBytes) {
    Store256(wide, Load256(panel));
    panel += kHeaderBytes;
    const Indices<kBook> indices(panel);
#pragma GCC unroll 1
    for (size_t b = 0; b < kSuperBlocks; ++b, panel += kBook.block_bytes) {
      Prefetch<kBook>(panel);
#pragma GCC unroll 8
      for (int i = 0; i < 8; ++i) {
        const int j = i / 2, part = i % 2;
        __m256i line = indices.Words(codes, b, j * kBook.entries / 4, part);
        if constexpr (kBook.entries == 8) {
          line |= _mm256_slli_epi32(indices.Words(codes, b, 2 * j + 1, part), 4);
        }
        if constexpr (kBook.has_signs) {
          line |= _mm256_slli_epi32(Load256(panel + kBook.signs_at + 32 * part), j) & Bytes(0x88);
        }
        Store256(wide + WideLines(b) + 32 * i, InOrder(line));
      }
      Store256(wide + WideScales(b), WideScalesOf<kBook>(panel));
    }
  }
}

// The unsigned factors of the two groups of wide line j.
struct Factors {
  __m256i of[2];
};

template <BookLayout kBook>
KV_INLINE Factors FactorsOf(const uint32_t* table, const Indices<kBook>& indices, size_t b,
                            size_t j, size_t part) {
  if constexpr (kBook.entries == 8) {
    return {indices.Words(table, b, 2 * j, part), indices.Words(table, b, 2 * j + 1, part)};
  }
  const __m256i low = indices.Words(table, b, j, part), high = _mm256_srli_epi16(low, 4);
  if constexpr (!kBook.has_signs) return {low & Bytes(15), high & Bytes(15)};
  // No code has its top bit set, and the shuffle ignores the three bits below that.
  const __m256i magnitudes = _mm256_broadcastsi128_si256(Load128(kIqWideValues));
  return {_mm256_shuffle_epi8(magnitudes, low), _mm256_shuffle_epi8(magnitudes, high)};
}

// The sums of N rows' products with one half of block b, for 8 outputs. For IQ1 they still include
// kIq1Offset.
template <BookLayout kBook, int N>
KV_INLINE void DotHalf(const uint32_t* table, const Indices<kBook>& indices, size_t b, int half,
                       size_t part, const uint8_t* block, const uint8_t* records,
                       __m256i (&sums)[N]) {
  // An int16 lane holds eight products, but only four with IQ2's magnitude 43.
  constexpr bool kWidensLines = kBook.has_signs && kBook.entries == 4;
  const __m256i weight = _mm256_set1_epi16(kBook.has_signs ? 1 : 2);
  // Each group's sign moves to the top of its byte. The lowest bit keeps the byte from being zero.
  __m256i signs[2];
  if constexpr (kBook.has_signs) {
    const __m256i all = Load256(block + kBook.signs_at + 32 * part);
    signs[0] = _mm256_slli_epi16(all, 4 + 2 * half) | Bytes(1);
    signs[1] = _mm256_slli_epi16(all, 2 * half) | Bytes(1);
  }
#pragma GCC unroll 2
  for (int line = 0; line < 2; ++line) {
    const int j = 2 * half + line;
    const Factors factors = FactorsOf<kBook>(table, indices, b, j, part);
#pragma GCC unroll 4
    for (int r = 0; r < N; ++r) {
      const auto product = [&](int g) {
        __m256i codes = Broadcast32(records + r * matmul::kRecordBytes + 8 * j + 4 * g);
        if constexpr (kBook.has_signs) {
          codes =
              _mm256_sign_epi8(codes, line == 0 ? signs[g] : _mm256_add_epi8(signs[g], signs[g]));
        }
        return _mm256_maddubs_epi16(factors.of[g], codes);
      };
      __m256i sum = _mm256_add_epi16(product(0), product(1));
      if constexpr (kWidensLines) {
        sum = _mm256_madd_epi16(sum, weight);
        if (line == 1) sum = _mm256_add_epi32(sums[r], sum);
      } else if (line == 1) {
        sum = _mm256_madd_epi16(_mm256_add_epi16(sums[r], sum), weight);
      }
      sums[r] = InOrder(sum);
    }
  }
}

// kIq1Offset times the sum of a record's first or second 16 codes, in every lane.
KV_INLINE __m256i Iq1Excess(const uint8_t* record, int half) {
  __m256i sums = _mm256_maddubs_epi16(Bytes(kIq1Offset), Load256(record));
  sums = _mm256_madd_epi16(sums, _mm256_set1_epi16(1));
  sums = _mm256_add_epi32(sums, _mm256_shuffle_epi32(sums, 0x4E));
  sums = _mm256_add_epi32(sums, _mm256_shuffle_epi32(sums, 0xB1));
  return half == 0 ? _mm256_permute2x128_si256(sums, sums, 0x00)
                   : _mm256_permute2x128_si256(sums, sums, 0x11);
}

// The scales of one half of a block, for 8 outputs.
template <BookLayout kBook>
KV_INLINE __m256 ScalesOf(const uint8_t* block, int half, int part) {
  const __m256i bytes = _mm256_cvtepu8_epi32(
      _mm_loadu_si64(block + kBook.scales_at + (kBook.scales == 2 ? 8 * part : 0)));
  const bool is_high = (kBook.scales == 2 ? half : part) == 1;
  const __m256i twice = is_high ? _mm256_srli_epi32(bytes, 3)
                                : _mm256_add_epi32(bytes, bytes) & _mm256_set1_epi32(30);
  return _mm256_cvtepi32_ps(twice | _mm256_set1_epi32(1));
}

// acc += N rows times block b. `d` has the scales of the super-block.
template <BookLayout kBook, int N>
KV_INLINE void AddBlock(const uint32_t* table, const Indices<kBook>& indices, size_t b,
                        const uint8_t* block, const uint8_t* records, const __m256 (&d)[2],
                        __m256 (&acc)[N][2]) {
  constexpr bool kScalesHalves = kBook.wide == WeightFormat::kIQ_WIDE;
  __m256i first_half[2][N];
#pragma GCC unroll 4
  for (int i = 0; i < 4; ++i) {
    const int half = i / 2, part = i % 2;
    __m256i sums[N];
    DotHalf<kBook>(table, indices, b, half, part, block, records, sums);
#pragma GCC unroll 4
    for (int r = 0; r < N; ++r) {
      const uint8_t* const record = records + r * matmul::kRecordBytes;
      __m256i sum = sums[r];
      if constexpr (!kScalesHalves) {
        if (half == 0) {
          first_half[part][r] = sum;
          continue;
        }
        sum = _mm256_add_epi32(first_half[part][r], sum);
      }
      if constexpr (!kBook.has_signs) sum = _mm256_sub_epi32(sum, Iq1Excess(record, half));
      const __m256 scaled =
          _mm256_cvtepi32_ps(sum) * _mm256_castsi256_ps(Broadcast32(record + matmul::kSlotScale));
      acc[r][part] =
          _mm256_fmadd_ps(scaled, d[part] * ScalesOf<kBook>(block, half, part), acc[r][part]);
    }
  }
}

// A MultiplyFn.
template <BookLayout kBook, int N>
void Multiply(const uint32_t* factors, const uint8_t* panel, uint32_t cols, const uint8_t* records,
              float* sums) {
  constexpr float kFactor = kWeightFormats[static_cast<int>(kBook.wide)].scale_factor;
  __m256 acc[N][2] = {};
  for (uint32_t col = 0; col < cols; col += kSuperCols) {
    const __m256 d[2] = {_mm256_cvtph_ps(Load128(panel)) * kFactor,
                         _mm256_cvtph_ps(Load128(panel + 16)) * kFactor};
    panel += kHeaderBytes;
    const Indices<kBook> indices(panel);
#pragma GCC unroll 1
    for (size_t b = 0; b < kSuperBlocks; ++b) {
      Prefetch<kBook>(panel);
      AddBlock<kBook>(factors, indices, b, panel, records, d, acc);
      panel += kBook.block_bytes;
      records += N * matmul::kRecordBytes;
    }
  }
#pragma GCC unroll 8
  for (int i = 0; i < 2 * N; ++i) _mm256_storeu_ps(sums + 8 * i, acc[i / 2][i % 2]);
}

template <int kIndex, BookLayout kBook = kBookLayouts[kIndex]>
constexpr Kernels kKernelsOf = {
    Widen<kBook>, {Multiply<kBook, 1>, Multiply<kBook, 2>, Multiply<kBook, 3>, Multiply<kBook, 4>}};

}  // namespace

const Kernels kAvx2Kernels[kBookCount] = {kKernelsOf<0>, kKernelsOf<1>, kKernelsOf<2>,
                                          kKernelsOf<3>, kKernelsOf<4>, kKernelsOf<5>,
                                          kKernelsOf<6>};

}  // namespace kvasir::compact
