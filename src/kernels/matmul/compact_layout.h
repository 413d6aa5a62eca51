// The bytes of compact panels, and the functions that an instruction set may have for them. Like
// layout.h, it has only data and functions with internal linkage. Internal to kernels/.
//
// For each 256 columns, a panel has f16 d[16], and then for each 32-block:
//   indices   u8 [entries][16]: the low bytes. A row has 4 entries of 8 values, or 8 entries of 4
//   top bits  of the indices, if there are any. With b bits, u8 [entries * b / 8][16], lowest bits first
//   signs     except in IQ1, u8 [16][4]: bits 3 - j and 7 - j are those of the nibbles in wide line j
//   scales    4-bit numbers n for 2 n + 1. u8 [16] with the first half's in the low nibbles, or with
//             one scale u8 [8] with rows 0 to 7 in the low nibbles
//
// An index chooses a word of a table. Value i of an entry lies in byte i % 4 of its word; if there are
// 8 values, the last four take the high nibbles.
#ifndef KVASIR_KERNELS_MATMUL_COMPACT_LAYOUT_H_
#define KVASIR_KERNELS_MATMUL_COMPACT_LAYOUT_H_

#include <stddef.h>
#include <stdint.h>

#include "kernels/matmul/layout.h"

namespace kvasir::compact {

constexpr uint32_t kSuperCols = 256, kSuperBlocks = 8;
constexpr size_t kHeaderBytes = 32;
constexpr uint32_t kSignBits = 0x88888888;  // The sign bit of each 4-bit code in a word.

struct BookLayout {
  WeightFormat wide;
  uint32_t entries;
  uint32_t top_bits;
  bool has_signs;
  uint32_t scales;
  // Where the parts of a 32-block lie.
  uint32_t tops_at = entries * 16;
  uint32_t signs_at = tops_at + tops_at * top_bits / 8;
  uint32_t scales_at = signs_at + (has_signs ? 64 : 0);
  uint32_t block_bytes = scales_at + 8 * scales;
};

// In the order of CodeBook, without kNone. The twelfth bit of IQ1's index chooses the shift.
constexpr int kBookCount = 7;
constexpr BookLayout kBookLayouts[kBookCount] = {
    {WeightFormat::kIQ_WIDE, 4, 4, false, 1}, {WeightFormat::kIQ_WIDE, 4, 4, false, 2},
    {WeightFormat::kIQ_WIDE, 4, 0, true, 1},  {WeightFormat::kIQ_WIDE, 4, 2, true, 2},
    {WeightFormat::kIQ_WIDE, 4, 2, true, 2},  {WeightFormat::kIQ3_XXS, 8, 0, true, 1},
    {WeightFormat::kIQ3_S, 8, 1, true, 1}};

// The wide formats all have this layout.
constexpr matmul::PanelLayout kWide =
    matmul::kPanelLayouts.of[static_cast<size_t>(WeightFormat::kIQ_WIDE)];
constexpr size_t kWideSuperBytes = kWide.header_bytes + matmul::kPairsPerHeader * kWide.pair_bytes;

static constexpr size_t WideLines(size_t block) {
  return kWide.header_bytes + block / 2 * kWide.pair_bytes + block % 2 * kWide.line_bytes;
}
static constexpr size_t WideScales(size_t block) {
  return kWide.header_bytes + block / 2 * kWide.pair_bytes + kWide.scale_offset +
         block % 2 * kWide.scale_bytes;
}

// Writes the wide form of a panel. The words of `codes` have the wide format's codes.
using WidenFn = void (*)(const uint32_t* codes, const uint8_t* panel, uint32_t cols, uint8_t* wide);

// sums [rows][16] = the product of a panel with one tile. The words of `factors` have what is
// multiplied: IQ3's magnitudes, IQ2's codes, and for a value v of IQ1 (v + kIq1Offset) / 2.
using MultiplyFn = void (*)(const uint32_t* factors, const uint8_t* panel, uint32_t cols,
                            const uint8_t* records, float* sums);
constexpr int kIq1Offset = 9;
constexpr uint32_t kDirectRows = 4;  // With more, widening a panel first is almost as fast.

struct Kernels {
  WidenFn widen;
  MultiplyFn multiply[kDirectRows];  // By the rows - 1.
};
extern const Kernels kAvx2Kernels[kBookCount];

}  // namespace kvasir::compact

#endif  // KVASIR_KERNELS_MATMUL_COMPACT_LAYOUT_H_
