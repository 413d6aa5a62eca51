// AVX-512 with VNNI. See matmul.inl for the loops and the numerics, layout.h for the bytes and for why
// nothing but plain C headers and intrinsics is included here.
#include <immintrin.h>

#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

#define KV_INLINE inline __attribute__((always_inline))

constexpr uint32_t kPanelsAtOnce = 2;
// 7 rows of 2 panels fill the registers with 14 integer sums and 14 float sums. 14 chains of dot
// products hide their latency; 12 do not quite.
constexpr uint32_t kManyRowsTile = 7;
constexpr uint32_t kMaxExpandedBytes = 768;
constexpr uint32_t kChunkBlocks = 20, kFewRowsChunkBlocks = 20;  // To fit the first-level cache.
constexpr int kFloatRows = 8, kFloatPanels = 2;
constexpr uint32_t kMinRowsForFloatPanels = kFewRows + 1;
constexpr uint32_t kDirectRows = kFewRows;
constexpr bool kExpandsSigned = false;

#include "kernels/simd/register512.inl"
#include "kernels/simd/vec16_avx512.inl"
// The loops over floats need V.
#include "kernels/matmul/matmul.inl"
#include "kernels/matmul/quantize_row.inl"
// Unpacking needs the types of those loops.
#include "kernels/matmul/avx512.inl"

// --- What both kinds of tiles share ---

KV_INLINE __m512i BroadcastInt(const unsigned char* p) {
  int32_t value;
  __builtin_memcpy(&value, p, 4);
  return _mm512_set1_epi32(value);
}

// The start of an integer sum; with kDoubled, for twice the slot's zero code. The floats are exact.
template <bool kDoubled>
KV_INLINE __m512i StartAt(const unsigned char* slot) {
  if constexpr (!kDoubled) return BroadcastInt(slot);
  return _mm512_castps_si512(
      _mm512_fmadd_ps(BroadcastFloat(slot), _mm512_set1_ps(2), _mm512_set1_ps(-kMagic)));
}

// acc + the integer sum times the activation's and the weights' scale.
KV_INLINE __m512 AddScaled(__m512i sum, const unsigned char* record, __m512 scale, __m512 acc) {
  const __m512 product =
      _mm512_fmadd_ps(_mm512_castsi512_ps(sum), BroadcastFloat(record + kSlotScale),
                      BroadcastFloat(record + kSlotMinusMagic));
  return _mm512_fmadd_ps(product, scale, acc);
}

// --- Many rows: tiles against panels that have been unpacked into the first-level cache ---

// Groups [begin, end) of a 32-block of two panels, each kStride bytes, for R rows; their scales are
// at byte `scale`. Integer sums begin at the records' slot `start`, or without kStarts at zero.
// kMinimum: at byte 576 there is a minimum; it is added between the dot products, which otherwise come
// so closely after one another that each waits for the one before it.
template <int R, uint32_t kStride, bool kStarts, bool kMinimum = false, bool kDoubled = false>
KV_INLINE void AddGroups(const unsigned char* chunk, const unsigned char* record, int begin,
                         int end, int start, int scale, __m512 acc[][2]) {
  // Keeps the compiler from starting sums before the last ones have been added. There are no
  // registers for both, and g++ 12 would keep some in memory, which costs a twelfth.
  asm volatile("" ::: "memory");
  __m512i sum[R][2];
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r) {
    sum[r][0] = kStarts ? StartAt<kDoubled>(record + r * kRecordBytes + start)
                        : _mm512_set1_epi32(kMagicBits);
    sum[r][1] = sum[r][0];
  }
#pragma GCC unroll 16
  for (int g = begin; g < end; ++g) {
    const __m512i line0 = _mm512_load_si512(chunk + 64 * g);
    const __m512i line1 = _mm512_load_si512(chunk + kStride + 64 * g);
#pragma GCC unroll 16
    for (int r = 0; r < R; ++r) {
      const __m512i codes = BroadcastInt(record + r * kRecordBytes + 4 * g);
      sum[r][0] = _mm512_dpbusd_epi32(sum[r][0], line0, codes);
      sum[r][1] = _mm512_dpbusd_epi32(sum[r][1], line1, codes);
    }
    if constexpr (kMinimum) {
      static_assert(R < 8);
      if (g < R) {
        const __m512 s = BroadcastFloat(record + g * kRecordBytes + kSlotScaleSum);
        acc[g][0] = _mm512_fmadd_ps(_mm512_load_ps(chunk + 576), s, acc[g][0]);
        acc[g][1] = _mm512_fmadd_ps(_mm512_load_ps(chunk + kStride + 576), s, acc[g][1]);
      }
    }
  }
  asm volatile("" ::: "memory");
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r) {
    const unsigned char* const row = record + r * kRecordBytes;
    acc[r][0] = AddScaled(sum[r][0], row, _mm512_load_ps(chunk + scale), acc[r][0]);
    acc[r][1] = AddScaled(sum[r][1], row, _mm512_load_ps(chunk + kStride + scale), acc[r][1]);
  }
}

template <int kScales, int kMinima, bool kDoubled, int R>
KV_INLINE void AddExpanded(const unsigned char* chunk, const unsigned char* record, int zero_slot,
                           __m512 acc[][2]) {
  constexpr uint32_t kStride = kExpandedBytes<kScales, kMinima>;
  if constexpr (kScales == 1) {
    AddGroups<R, kStride, kMinima == 0, kMinima == 1>(chunk, record, 0, 8, zero_slot, 512, acc);
    return;
  }
  AddGroups<R, kStride, kMinima == 0, false, kDoubled>(chunk, record, 0, 4, kSlotZero32Low, 512,
                                                       acc);
  AddGroups<R, kStride, kMinima == 0, false, kDoubled>(chunk, record, 4, 8, kSlotZero32High, 576,
                                                       acc);
  if constexpr (kMinima == 2) {
    AddGroups<R, kStride, true>(chunk, record, 0, 0, kSlotZero32Low, 640, acc);
    AddGroups<R, kStride, true>(chunk, record, 0, 0, kSlotZero32High, 704, acc);
  }
}

// R rows times two panels: every activation that is loaded serves two lines, and 2 * R chains of
// sums run side by side.
template <int kScales, int kMinima, bool kDoubled, int R>
__attribute__((flatten)) void TileExpanded(const unsigned char* chunk,
                                           const unsigned char* activations, const TileRun& run,
                                           const Ahead& ahead, const TileSums& sums) {
  const int zero_slot = run.zero_slot;
  const uint32_t block_count = run.block_count;
  const size_t step = size_t{run.rows} * kRecordBytes;
  const auto add_block = [=, next_tile = ahead.activations](uint32_t b, const unsigned char* block,
                                                            const unsigned char* records,
                                                            __m512 acc[][2]) {
    // A whole tile ahead, the activations would push the chunk out of a cache of 32 KiB.
    constexpr uint32_t kBlocksAhead = 3;
    const unsigned char* const soon = b + kBlocksAhead < block_count
                                          ? records + kBlocksAhead * step
                                          : next_tile + (b + kBlocksAhead - block_count) * step;
#pragma GCC unroll 16
    for (int r = 0; r < R; ++r) _mm_prefetch(soon + r * kRecordBytes, _MM_HINT_T0);
    AddExpanded<kScales, kMinima, kDoubled, R>(block, records, zero_slot, acc);
  };
  ComputeTile<R, kExpandedBytes<kScales, kMinima>>(chunk, activations, step, block_count, ahead,
                                                   sums, add_block);
}

template <int kScales, int kMinima, bool kDoubled>
void TilesExpanded(const unsigned char* chunk, const TileRun& run, Ahead ahead, TileSums sums) {
  const auto multiply = [&](const unsigned char* tile, uint32_t begin, uint32_t end) {
    TileSums own = sums;
    own.acc += begin * 32;
    own.out += begin * sums.out_stride;
    WithConstant<kManyRowsTile, 4>(static_cast<int>(end - begin), [&](auto rows) {
      TileExpanded<kScales, kMinima, kDoubled, rows.value>(chunk, tile + begin * kRecordBytes, run,
                                                           ahead, own);
    });
  };
  // Tiles have at least 5 rows. The longer ones that amx.cc passes on are computed in two halves.
  const uint32_t half = run.rows > kManyRowsTile ? run.rows / 2 : 0;
  if (half != 0) {
    ahead.bytes_per_tile = (ahead.bytes_per_tile + 64) / 128 * 64;
    ahead.bytes_per_block = (ahead.bytes_per_block + 64) / 128 * 64;
  }
  const unsigned char* const after = ahead.activations;
  for (uint32_t tile = 0; tile < run.tile_count; ++tile) {
    const unsigned char* const activations = run.activations + tile * run.tile_bytes;
    if (half != 0) {
      ahead.activations = activations + half * kRecordBytes;
      multiply(activations, 0, half);
      ahead.bytes += ahead.bytes_per_tile;
    }
    ahead.activations = tile + 1 < run.tile_count ? activations + run.tile_bytes : after;
    multiply(activations, half, run.rows);
    ahead.bytes += ahead.bytes_per_tile;
    sums.acc += run.acc_step;
    sums.out += run.rows * sums.out_stride;
  }
}

// --- Few rows: a panel is unpacked in registers ---

// sum + the dot products of a line with four codes of an activation. Written in assembly because
// g++ 12 loads the codes into a register first. That extra operation takes up space in the CPU's
// window, which must hold enough operations to hide the latency of the multipliers and of memory.
KV_INLINE __m512i DotCodes(__m512i sum, __m512i line, const unsigned char* codes) {
#if defined(__AVX512VNNI__)
  asm("vpdpbusd %2%{1to16%}, %1, %0"
      : "+v"(sum)
      : "v"(line), "m"(*reinterpret_cast<const unsigned char(*)[4]>(codes)));
  return sum;
#else  // tests/avx512 compiles this file for AVX2.
  return _mm512_dpbusd_epi32(sum, line, BroadcastInt(codes));
#endif
}

// Integer sums of R rows with B 32-blocks side by side, C chains each: the multipliers take ten
// operations to be full.
template <int R, int B, int C>
struct Sums {
  __m512i at[R][B][C];
};

template <bool kDoubled = false, int R, int B, int C>
KV_INLINE void StartSums(const unsigned char* records, int slot, Sums<R, B, C>* sums) {
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r) {
#pragma GCC unroll 16
    for (int b = 0; b < B; ++b) {
      sums->at[r][b][0] = slot < 0 ? _mm512_set1_epi32(kMagicBits)
                                   : StartAt<kDoubled>(records + (b * R + r) * kRecordBytes + slot);
      if constexpr (C == 2) sums->at[r][b][1] = _mm512_setzero_si512();
    }
  }
}

// How the weights get from memory into the cache.
enum class Fetching : uint8_t {
  kTwoStages,  // By PrefetchWeights.
  kOneStage,   // By one prefetch for each line, straight into the first-level cache.
  kInOrder,    // They are read from front to back, and hardly prefetched.
};

// The bytes of the blocks that are being multiplied, and how far ahead of them to prefetch.
struct Stream {
  const unsigned char* lines;
  size_t far;
};

// Adds lines 2j and 2j + 1 of blocks [begin, end) of B. The first of the B begins at `codes`.
template <WeightFormat F, Fetching kFetching, int j, int R, int B, int C>
KV_INLINE void DotLines(const unsigned char* codes, const unsigned char* planes,
                        const unsigned char* records, int begin, int end, Stream ahead,
                        Sums<R, B, C>* sums) {
  constexpr int kLines =
      kFetching == Fetching::kInOrder ? 0 : (kLayout<F>.pair_bytes * B / 2 + 63) / 64;
  __m512i lines[2][B];
#pragma GCC unroll 16
  for (int b = begin; b < end; ++b) {
    UnpackLines<F, j>(codes + b * kLayout<F>.line_bytes, planes + b * kLayout<F>.plane_bytes,
                      &lines[0][b], &lines[1][b]);
  }
#pragma GCC unroll 16
  for (int i = 0; i < 2; ++i) {
#pragma GCC unroll 16
    for (int b = begin; b < end; ++b) {
      const int step = (2 * j + i) * B + b;
#pragma GCC unroll 2
      for (int line = step * kLines / (8 * B); line < (step + 1) * kLines / (8 * B); ++line) {
        if constexpr (kFetching == Fetching::kOneStage) {
          __builtin_prefetch(ahead.lines + 64 * line + ahead.far, 0, 3);
        } else {
          PrefetchWeights(ahead.lines + 64 * line, ahead.far);
        }
      }
#pragma GCC unroll 16
      for (int r = 0; r < R; ++r) {
        __m512i& sum = sums->at[r][b][i % C];
        sum = DotCodes(sum, lines[i][b], records + ((b * R + r) * kRecordBytes + 8 * j + 4 * i));
      }
    }
  }
}

// acc += block b's sums times `scale`.
template <int R, int B, int C>
KV_INLINE void AddSums(const Sums<R, B, C>& sums, int b, __m512 scale, const unsigned char* record,
                       __m512* acc) {
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r) {
    __m512i sum = sums.at[r][b][0];
    if constexpr (C == 2) sum = _mm512_add_epi32(sum, sums.at[r][b][1]);
    acc[r] = AddScaled(sum, record + r * kRecordBytes, scale, acc[r]);
  }
}

// Blocks [half, half + B) of the pair at `pair`: their dot products side by side, then their scales in
// order. `records` are the first one's activations.
template <WeightFormat F, Fetching kFetching, int R, int B>
KV_INLINE void AddBlocks(const unsigned char* pair, uint32_t half, const unsigned char* header,
                         const unsigned char* records, size_t far, __m512* acc) {
  constexpr bool kInOrder = kFetching == Fetching::kInOrder;
  const Stream ahead = {pair + half * kLayout<F>.pair_bytes / 2, far};
  constexpr int kChains = R * B * kTraits<F>.scales < 8 ? 2 : 1;
  constexpr bool kShiftedHalves = kHasHalves<F> && kTraits<F>.minima == 0;
  const unsigned char* codes = pair + half * kLayout<F>.line_bytes;
  const unsigned char* planes = pair + kLayout<F>.plane_offset + half * kLayout<F>.plane_bytes;
  const unsigned char* scales = pair + kLayout<F>.scale_offset + half * kLayout<F>.scale_bytes;
  Sums<R, B, kChains> sums;
  Sums<R, B, kChains> second;  // The upper half of each block, if halves have their own scales.
  Sums<R, B, kChains>* const upper = kHasHalves<F> ? &second : &sums;
  StartSums<kDoublesSlots<F>>(records, kShiftedHalves ? kSlotZero32Low : kZeroSlot<F>, &sums);
  static_assert(!kInOrder || !kHasHalves<F>);
  constexpr int kSideBySide = kInOrder ? 1 : B;
#pragma GCC unroll 2
  for (int b = 0; b < B; b += kSideBySide) {
    DotLines<F, kFetching, 0>(codes, planes, records, b, b + kSideBySide, ahead, &sums);
    DotLines<F, kFetching, 1>(codes, planes, records, b, b + kSideBySide, ahead, &sums);
    if constexpr (kHasHalves<F>)
      StartSums<kDoublesSlots<F>>(records, kShiftedHalves ? kSlotZero32High : -1, &second);
    DotLines<F, kFetching, 2>(codes, planes, records, b, b + kSideBySide, ahead, upper);
    DotLines<F, kFetching, 3>(codes, planes, records, b, b + kSideBySide, ahead, upper);
    if constexpr (kInOrder) asm volatile("" ::: "memory");  // Keeps that order.
  }
  SuperScale super = {_mm512_setzero_ps(), _mm512_setzero_ps()};
  if constexpr (kIsSuper<F>) super = LoadSuper<F>(header);
#pragma GCC unroll 16
  for (int b = 0; b < B; ++b) {
    __m512 scale, extra;
    UnpackScales<F>(scales + b * kLayout<F>.scale_bytes, super, &scale, &extra);
    const unsigned char* const of_block = records + b * R * kRecordBytes;
    if constexpr (kTraits<F>.minima == 1) {
#pragma GCC unroll 16
      for (int r = 0; r < R; ++r) {
        const __m512 sum = BroadcastFloat(of_block + r * kRecordBytes + kSlotScaleSum);
        acc[r] = _mm512_fmadd_ps(extra, sum, acc[r]);
      }
    }
    AddSums(sums, b, scale, of_block, acc);
    if constexpr (kHasHalves<F>) AddSums(second, b, extra, of_block, acc);
    if constexpr (kTraits<F>.minima == 2) {
      __m512 minima[2];
      UnpackMinima(scales + b * kLayout<F>.scale_bytes, super, minima);
#pragma GCC unroll 2
      for (int i = 0; i < 2; ++i) {
        Sums<R, 1, 1> starts;
        StartSums(of_block, kSlotZero32Low + 4 * i, &starts);
        AddSums(starts, 0, minima[i], of_block, acc);
      }
    }
  }
}

// A DirectFn for R rows.
template <WeightFormat F, int R, Fetching kFetching = Fetching::kTwoStages>
void TileDirect(const unsigned char* panel, const unsigned char* records, uint32_t block_count,
                const unsigned char* prefetch_end, float* acc_out) {
  constexpr bool kInOrder = kFetching == Fetching::kInOrder;
  constexpr size_t kStep = R * kRecordBytes;
  // Both blocks of a pair side by side as far as the registers hold the sums.
  constexpr int kBlocks = R <= (kHasHalves<F> ? 4 : 8) ? 2 : 1;
  __m512 acc[R];
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r) acc[r] = _mm512_setzero_ps();
  const unsigned char* header = panel;
  const unsigned char* p = panel;
  for (uint32_t b = 0; b + 2 <= block_count; b += 2) {
    const size_t far = p + kFarBytes < prefetch_end ? kFarBytes : 0;
    if (kIsSuper<F> && b % (2 * kPairsPerHeader) == 0) {
      header = p;
      if constexpr (!kInOrder) PrefetchWeights(header, far);
      p += kLayout<F>.header_bytes;
    }
    // Some prefetchers stop at the end of a page of 4 KiB, and begin again at the first miss.
    if constexpr (kInOrder) __builtin_prefetch(p + far, 0, 2);
    if constexpr (kBlocks == 2) {
      AddBlocks<F, kFetching, R, 2>(p, 0, header, records, far, acc);
    } else {
      for (uint32_t half = 0; half < 2; ++half) {
        AddBlocks<F, kFetching, R, 1>(p, half, header, records + half * kStep, far, acc);
      }
    }
    records += 2 * kStep;
    p += kLayout<F>.pair_bytes;
  }
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r) _mm512_storeu_ps(acc_out + 16 * r, acc[r]);
}

// If one row reads a format without planes in order, AMD's own prefetcher keeps more lines under way
// than prefetch instructions can. Intel's keeps far fewer. The few rows that verify draft tokens are
// too slow for that prefetcher, but AMD's first-level cache has enough line buffers for one stage.
template <WeightFormat F, int R>
void FewRowsDirect(const unsigned char* panel, const unsigned char* records, uint32_t block_count,
                   const unsigned char* prefetch_end, float* acc) {
  constexpr bool kIsPlain = kLayout<F>.plane_bits == 0 && !kHasHalves<F>;
  constexpr Fetching kOfPlain = R == 1 ? Fetching::kInOrder : Fetching::kOneStage;
  constexpr Fetching kOnAmd = kIsPlain ? kOfPlain : Fetching::kTwoStages;
  const DirectFn tile = __builtin_cpu_is("amd") ? TileDirect<F, R, kOnAmd> : TileDirect<F, R>;
  tile(panel, records, block_count, prefetch_end, acc);
}

// A LastBlockFn. Formats with super-blocks have no odd blocks.
template <WeightFormat F>
void AddLastBlock(const unsigned char* pair, const unsigned char* records, uint32_t rows,
                  float* acc) {
  alignas(64) unsigned char block[kMaxExpandedBytes];
  ExpandBlock<F>(pair, pair + kLayout<F>.plane_offset, pair + kLayout<F>.scale_offset, nullptr,
                 block);
  for (uint32_t r = 0; r < rows; ++r, records += kRecordBytes, acc += 16) {
    __m512 total = _mm512_loadu_ps(acc);
    __m512i sum = _mm512_set1_epi32(kMagicBits);
    if constexpr (kTraits<F>.minima == 1) {
      total = _mm512_fmadd_ps(_mm512_load_ps(block + 576), BroadcastFloat(records + kSlotScaleSum),
                              total);
    } else {
      sum = BroadcastInt(records + kZeroSlot<F>);
    }
    for (int g = 0; g < 8; ++g) {
      sum = DotCodes(sum, _mm512_load_si512(block + 64 * g), records + 4 * g);
    }
    _mm512_storeu_ps(acc, AddScaled(sum, records, _mm512_load_ps(block + 512), total));
  }
}

template <WeightFormat F>
constexpr QuantizedKernels KernelsOf() {
  constexpr int kScales = kTraits<F>.scales;
  constexpr int kMinima = kTraits<F>.minima;
  QuantizedKernels kernels = {
      kLayout<F>,
      kExpandedBytes<kScales, kMinima>,
      kZeroSlot<F>,
      ExpandChunk<F>,
      TilesExpanded<kScales, kMinima, kDoublesSlots<F>>,
      {FewRowsDirect<F, 1>, FewRowsDirect<F, 2>, FewRowsDirect<F, 3>, FewRowsDirect<F, 4>,
       FewRowsDirect<F, 5>, TileDirect<F, 6>, TileDirect<F, 7>, TileDirect<F, 8>, TileDirect<F, 9>,
       TileDirect<F, 10>, TileDirect<F, 11>, TileDirect<F, 12>},
      nullptr};
  if constexpr (!kIsSuper<F>) kernels.last_block = AddLastBlock<F>;
  return kernels;
}

// --- Activations ---

// The largest of 16 non-negative integers.
KV_INLINE int32_t LargestLane(__m512i v) {
  __m256i half = _mm256_max_epi32(_mm512_castsi512_si256(v), _mm512_extracti64x4_epi64(v, 1));
  __m128i quarter = _mm_max_epi32(_mm256_castsi256_si128(half), _mm256_extracti128_si256(half, 1));
  quarter = _mm_max_epi32(quarter, _mm_shuffle_epi32(quarter, 0x4E));
  return _mm_cvtsi128_si32(_mm_max_epi32(quarter, _mm_shuffle_epi32(quarter, 0xB1)));
}

// What WriteScales writes, in a register. Records seldom are in the cache, and nine stores for each
// would fill the processor's queue of stores.
KV_INLINE __m256i Slots(__m256i codes, float scale) {
  // Differences from -128 in groups of 8, then the sums of each 16 in lanes 0 and 4.
  const __m256i bias = _mm256_set1_epi8(static_cast<char>(0x80));
  __m256i halves = _mm256_sad_epu8(_mm256_xor_si256(codes, bias), _mm256_setzero_si256());
  halves = _mm256_add_epi32(halves, _mm256_shuffle_epi32(halves, 0x4E));
  halves = _mm256_sub_epi32(halves, _mm256_set1_epi32(16 * 128));
  const __m256i low = _mm256_permutexvar_epi32(_mm256_setr_epi32(0, 0, 0, 0, 0, 0, 0, 4), halves);
  const __m256i high = _mm256_permutexvar_epi32(_mm256_set1_epi32(4), halves);
  const __m256i sums = _mm256_mask_add_epi32(low, 0x3F, low, high);
  const __m256i starts =
      _mm256_sub_epi32(_mm256_set1_epi32(kMagicBits),
                       _mm256_sllv_epi32(sums, _mm256_setr_epi32(0, 0, 0, 3, 4, 7, 5, 5)));
  const __m256 factors =
      _mm256_mask_cvtepi32_ps(_mm256_setr_ps(1, -kMagic, 0, 0, 0, 0, 0, 0), 0x04, sums);
  return _mm256_castps_si256(
      _mm256_mask_mul_ps(_mm256_castsi256_ps(starts), 0x07, _mm256_set1_ps(scale), factors));
}

void QuantizeRow(const float* x, uint32_t blocks, size_t step, unsigned char* record) {
  const __m512i magnitude = _mm512_set1_epi32(0x7FFFFFFF);
  for (uint32_t b = 0; b < blocks; ++b, x += 32, record += step) {
    const __m512 x0 = _mm512_loadu_ps(x);
    const __m512 x1 = _mm512_loadu_ps(x + 16);
    const __m512i max = _mm512_max_epi32(_mm512_and_si512(_mm512_castps_si512(x0), magnitude),
                                         _mm512_and_si512(_mm512_castps_si512(x1), magnitude));
    const BlockScale s = ScaleFromMax(LargestLane(max));
    __m256i codes = _mm256_setzero_si256();
    if (s.inverse != 0.0f) {
      const __m512 inverse = _mm512_set1_ps(s.inverse);
      codes =
          _mm256_set_m128i(_mm512_cvtepi32_epi8(_mm512_cvtps_epi32(_mm512_mul_ps(x1, inverse))),
                           _mm512_cvtepi32_epi8(_mm512_cvtps_epi32(_mm512_mul_ps(x0, inverse))));
    }
    const __m512i whole =
        _mm512_inserti64x4(_mm512_castsi256_si512(codes), Slots(codes, s.scale), 1);
    _mm512_storeu_si512(record, whole);
  }
}

}  // namespace

const Kernels kAvx512Kernels = {kManyRowsTile, MatMul<>, QuantizeRow};

}  // namespace kvasir::matmul
