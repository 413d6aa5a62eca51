// WeightBlock: 32 consecutive values of one row of a quantized format, taken apart. Internal to
// kernels/: the step between the file form (format.h) and the panels (matmul/layout.h).
//
// A value is scale * CodeValue(q), plus the minimum if the format has minima. Scales are kept as they
// are in the file, so that repacking loses nothing.
#ifndef KVASIR_KERNELS_WEIGHTS_BLOCK_H_
#define KVASIR_KERNELS_WEIGHTS_BLOCK_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/weights/format.h"

namespace kvasir {

inline constexpr uint32_t kBlockValues = 32;

struct WeightBlock {
  uint8_t q[kBlockValues];  // Unsigned codes; Q8_0 is stored as q + 128.
  uint16_t d;  // Bits of the f16 scale, for K-quants that of 256 values; MXFP4: of a bf16 one.
  uint16_t m;  // Bits of the f16 minimum (Q4_1, Q5_1), or of its scale (Q2_K, Q4_K, Q5_K).
  // Q4_K, Q5_K: scale and minimum of this block. Q3_K, Q6_K: int8 scales of its halves. Q2_K: the
  // scale (low nibble) and the minimum of each half. IQ4_XS, IQ3: the int8 scale, and zero.
  // IQ_WIDE: as Q6_K. NVFP4: bits 7 to 13 of an f16 scale for each half.
  uint8_t sub[2];
  float outer;  // NVFP4 has this in place of d.
};

// The scales of a block as floats, products of the stored ones (exact, except in NVFP4): values q[16 * i ..] have
// scale[i]; min[i] is added to each (0 for formats without).
struct BlockScales {
  float scale[2];
  float min[2];
};

// The integer that code q stands for. REQUIRES: a quantized format, q is a code of it.
int CodeValue(const WeightFormatTraits& format, uint8_t q);

float FloatFromBf16(uint16_t bits);

// Block `block` (32 values, whatever the format's own block is) of a row in the file.
WeightBlock ReadFileBlock(WeightFormat format, const std::byte* file_row, uint32_t block);
// The same block of out.size() consecutive rows. This is several times as fast as one call a row.
void ReadFileBlocks(WeightFormat format, const std::byte* first_row, size_t row_bytes,
                    uint32_t block, std::span<WeightBlock> out);

BlockScales ScalesOf(WeightFormat format, const WeightBlock& block);

// The 32 values with exactly the same rounding as the format's reference implementation.
void DequantizeBlock(WeightFormat format, const WeightBlock& block, float* out);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_BLOCK_H_
