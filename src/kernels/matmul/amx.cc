// AMX: tile registers compute the integer sums, and AVX-512 scales them in the order of matmul.inl.
//
// Each block's sums must leave the tiles to be scaled, and vector units run at half their rate
// beside tiles. So the scaling sets the pace, and tiles only pay if they work two blocks ahead of it.
#include <immintrin.h>

#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

#define KV_INLINE inline __attribute__((always_inline))

constexpr uint32_t kPanelsAtOnce = 2;
constexpr uint32_t kManyRowsTile = 14;  // Two tiles of avx512.cc. The float sums take 28 registers.
constexpr uint32_t kMaxExpandedBytes = 640;
constexpr uint32_t kChunkBlocks = 8, kFewRowsChunkBlocks = 8;
constexpr int kFloatRows = 1, kFloatPanels = 1;  // Unused: avx512.cc multiplies floats.
constexpr uint32_t kMinRowsForFloatPanels = 1;
constexpr uint32_t kDirectRows = 0;
constexpr bool kExpandsSigned = true;  // So that all sums can start at kMagicBits.

// The order of these matters.
// clang-format off
#include "kernels/simd/register512.inl"
#include "kernels/simd/vec16_avx512.inl"
#include "kernels/simd/tile_registers.inl"
#include "kernels/matmul/matmul.inl"
#include "kernels/matmul/avx512.inl"
// clang-format on

// The integer sums of a tile of rows and two panels, as kMagic + sum. Rows begin at index 1.
struct alignas(64) BlockSums {
  float at[kPanelsAtOnce][1 + kManyRowsTile][16];
};

alignas(64) constexpr float kMagicRow[16] = {kMagic, kMagic, kMagic, kMagic, kMagic, kMagic,
                                             kMagic, kMagic, kMagic, kMagic, kMagic, kMagic,
                                             kMagic, kMagic, kMagic, kMagic};

// Delivers the sums of a run in order: by tile, and then by block. While the
// caller scales one, the next is being stored, and the one after that is being multiplied.
template <size_t kBlockBytes>
class SumPipeline {
 public:
  // The registers have the rows of the longer tiles. A shorter one begins a record early, which
  // exists, because longer tiles come first.
  KV_INLINE SumPipeline(const unsigned char* chunk, const TileRun& run, BlockSums* two_buffers)
      : chunk_(chunk),
        chunk_end_(chunk + run.block_count * kPanelsAtOnce * kBlockBytes),
        lines_(chunk),
        tile_(run.activations - (run.is_shorter ? kRecordBytes : 0)),
        last_tile_(tile_ + (run.tile_count - 1) * run.tile_bytes),
        records_(tile_),
        tile_bytes_(run.tile_bytes),
        record_step_(size_t{run.rows} * kRecordBytes),
        first_row_(run.is_shorter ? 0 : 1),
        buffers_(two_buffers) {
    Advance<0, /*kStores=*/false>();
    Advance<1>();
  }

  // Valid until the next call.
  KV_INLINE const BlockSums& Next() {
    set_ ^= 1;
    set_ == 0 ? Advance<0>() : Advance<1>();
    return buffers_[set_];
  }

 private:
  template <int kSet, int kPanel, bool kStores>
  KV_INLINE void AdvancePanel() {
    constexpr int kOwn = kSumTile + 2 * kSet + kPanel;
    LoadTile<kOwn>(kMagicRow, 0);
    LoadTile<kLineTile + kPanel>(lines_ + kPanel * kBlockBytes, 64);
    MultiplyTiles<int8_t, int8_t, kOwn, kRowTile + kSet, kLineTile + kPanel>();
    if constexpr (kStores) StoreTile<kOwn ^ 2>(buffers_[1 - kSet].at[kPanel][first_row_], 64);
  }

  // Multiplies into one set of registers, and stores the other. At the end it repeats the last tile.
  template <int kSet, bool kStores = true>
  KV_INLINE void Advance() {
    LoadTile<kRowTile + kSet>(records_, kRecordBytes);
    AdvancePanel<kSet, 0, kStores>();
    AdvancePanel<kSet, 1, kStores>();
    records_ += record_step_;
    lines_ += kPanelsAtOnce * kBlockBytes;
    if (lines_ != chunk_end_) return;
    if (tile_ != last_tile_) tile_ += tile_bytes_;
    records_ = tile_;
    lines_ = chunk_;
  }

  const unsigned char* const chunk_;
  const unsigned char* const chunk_end_;
  const unsigned char* lines_;
  const unsigned char* tile_;
  const unsigned char* const last_tile_;
  const unsigned char* records_;
  const size_t tile_bytes_;
  const size_t record_step_;
  const size_t first_row_;
  BlockSums* const buffers_;
  size_t set_ = 1;  // The one that Next returned last.
};

template <int kMinima, int R>
KV_INLINE void AddBlock(const BlockSums& sums, const unsigned char* block,
                        const unsigned char* record, __m512 acc[][2]) {
#pragma GCC unroll 16
  for (int r = 0; r < R; ++r, record += kRecordBytes) {
#pragma GCC unroll 2
    for (size_t p = 0; p < kPanelsAtOnce; ++p) {
      const unsigned char* const scales = block + p * kExpandedBytes<1, kMinima> + 512;
      if constexpr (kMinima == 1) {
        AddInPlace(acc[r][p], _mm512_load_ps(scales + 64), BroadcastFloat(record + kSlotScaleSum));
      }
      const V product = Fma(Load(sums.at[p][1 + r]), BroadcastFloat(record + kSlotScale),
                            BroadcastFloat(record + kSlotMinusMagic));
      AddInPlace(acc[r][p], product, _mm512_load_ps(scales));
    }
  }
}

template <int kMinima, int R>
__attribute__((noinline, flatten)) void MultiplyRun(const unsigned char* chunk, const TileRun& run,
                                                    Ahead ahead, TileSums sums) {
  constexpr uint32_t kBlockBytes = kExpandedBytes<1, kMinima>;
  BlockSums buffers[2];
  SumPipeline<kBlockBytes> pipeline(chunk, run, buffers);
  constexpr size_t kStep = size_t{R} * kRecordBytes;
  const auto add_block = [&](uint32_t, const unsigned char* block, const unsigned char* records,
                             __m512 acc[][2]) {
    // Tiles load well from the second-level cache. A few lines start its own prefetcher.
    for (size_t at = 0; at < kStep; at += 256)
      __builtin_prefetch(records + run.tile_bytes + at, 0, 2);
    AddBlock<kMinima, R>(pipeline.Next(), block, records, acc);
  };
  for (uint32_t tile = 0; tile < run.tile_count; ++tile) {
    ComputeTile<R, kBlockBytes>(chunk, run.activations + tile * run.tile_bytes, kStep,
                                run.block_count, ahead, sums, add_block);
    ahead.bytes += ahead.bytes_per_tile;
    sums.acc += run.acc_step;
    sums.out += R * sums.out_stride;
  }
}

// A TilesFn. More than kFewRows rows make tiles of at least 9.
template <int kMinima>
void TilesExpanded(const unsigned char* chunk, const TileRun& run, Ahead ahead, TileSums sums) {
  WithConstant<kManyRowsTile, 9>(static_cast<int>(run.rows), [&](auto rows) {
    MultiplyRun<kMinima, rows.value>(chunk, run, ahead, sums);
  });
}

template <WeightFormat F>
constexpr QuantizedKernels KernelsOf() {
  constexpr int kMinima = kTraits<F>.minima;
  if constexpr (kHasHalves<F>) {
    return {};
  } else {
    return {kLayout<F>, kExpandedBytes<1, kMinima>, -1, ExpandChunk<F>, TilesExpanded<kMinima>, {},
            nullptr};
  }
}

// VNNI is faster for few rows, and for formats that scale each half of a block.
void MatMulAnyRows(WeightFormat format, const MatMulArgs& args) {
  if (kWeightFormats[static_cast<int>(format)].scales != 1 || args.rows <= kFewRows) {
    // PanelDirect prefetches nothing during a second tile. On CPUs with AMX it is faster to unpack
    // into the cache, where all tiles prefetch.
    MatMulArgs own = args;
    own.expands = args.split.count > 1;
    return kAvx512Kernels.mat_mul(format, own);
  }
  const TileShapes shapes(TileRows(args.split, 0), 32);
  MatMul<>(format, args);
}

void QuantizeRow(const float* x, uint32_t blocks, size_t step, unsigned char* record) {
  kAvx512Kernels.quantize_row(x, blocks, step, record);
}

}  // namespace

const Kernels kAmxKernels = {kManyRowsTile, MatMulAnyRows, QuantizeRow};

}  // namespace kvasir::matmul
