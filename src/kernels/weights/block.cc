#include "kernels/weights/block.h"

#include <array>
#include <bit>
#include <cstring>

#include "base/check.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/iq3_grids.h"

namespace kvasir {
namespace {

uint16_t ReadU16(const uint8_t* p) { return static_cast<uint16_t>(p[0] | p[1] << 8); }

// The nibble order of Q4_0, Q4_1 and Q5_0: values 0..15 low, 16..31 high.
void ReadNibbles(const uint8_t* nibbles, uint8_t* q) {
  for (uint32_t i = 0; i < 16; ++i) {
    q[i] = nibbles[i] & 15;
    q[i + 16] = nibbles[i] >> 4;
  }
}

// Nibbles in the order of ReadNibbles, and bit i of `top` on top of value i.
void ReadFiveBits(const uint8_t* top_bytes, const uint8_t* nibbles, uint8_t* q) {
  ReadNibbles(nibbles, q);
  const uint32_t top = uint32_t{ReadU16(top_bytes)} | uint32_t{ReadU16(top_bytes + 2)} << 16;
  for (uint32_t i = 0; i < kBlockValues; ++i) {
    q[i] = static_cast<uint8_t>(q[i] | ((top >> i) & 1) << 4);
  }
}

// d, dmin and 12 bytes of packed 6-bit scales and minima: the head of Q4_K's and Q5_K's
// super-block.
void ReadSixBitScales(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super);
  block->m = ReadU16(super + 2);
  const uint8_t* packed = super + 4;
  if (part < 4) {
    block->sub[0] = packed[part] & 63;
    block->sub[1] = packed[part + 4] & 63;
  } else {
    block->sub[0] = static_cast<uint8_t>((packed[part + 4] & 15) | (packed[part - 4] >> 6 << 4));
    block->sub[1] = static_cast<uint8_t>((packed[part + 4] >> 4) | (packed[part] >> 6 << 4));
  }
}

// 128 bytes of nibbles in runs of 32 bytes; a run holds two 32-blocks, low then high.
void ReadRun(const uint8_t* nibbles, uint32_t part, WeightBlock* block) {
  const uint8_t* run = nibbles + part / 2 * 32;
  const int shift = part % 2 == 0 ? 0 : 4;
  for (uint32_t i = 0; i < kBlockValues; ++i) block->q[i] = (run[i] >> shift) & 15;
}

// Super-block: 128 bytes of low nibbles, 64 of 2-bit tops, 16 int8 scales, d. Each half of 128
// values has 64 bytes of nibbles (two 32-blocks low, then two high) and 32 of tops (2 bits a
// block).
void ReadQ6K(const uint8_t* super, uint32_t part, WeightBlock* block) {
  const uint32_t half = part / 4;
  const uint32_t quarter = part % 4;
  const uint8_t* low = super + half * 64 + quarter % 2 * 32;
  const uint8_t* top = super + 128 + half * 32;
  const int low_shift = quarter < 2 ? 0 : 4;
  for (uint32_t i = 0; i < kBlockValues; ++i) {
    const int high = (top[i] >> (2 * quarter)) & 3;
    block->q[i] = static_cast<uint8_t>(((low[i] >> low_shift) & 15) | high << 4);
  }
  block->sub[0] = super[192 + part * 2];
  block->sub[1] = super[192 + part * 2 + 1];
  block->d = ReadU16(super + 208);
}

// Super-block: 16 bytes of scales (low nibbles) and minima of 16 values each, 64 bytes of 2-bit
// codes, d, dmin. Each half of 128 values has 32 bytes of codes, 2 bits a 32-block.
void ReadQ2K(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super + 80);
  block->m = ReadU16(super + 82);
  block->sub[0] = super[2 * part];
  block->sub[1] = super[2 * part + 1];
  const uint8_t* codes = super + 16 + part / 4 * 32;
  for (uint32_t i = 0; i < kBlockValues; ++i) block->q[i] = (codes[i] >> (2 * (part % 4))) & 3;
}

// Super-block: 32 bytes of top bits (bit `part` of byte i for value i), 64 bytes of low bits as in
// Q2_K, 12 bytes of 6-bit scales less 32, d.
void ReadQ3K(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super + 108);
  const uint8_t* packed = super + 96;  // 8 bytes of low nibbles, 4 of two top bits.
  for (uint32_t i = 0; i < 2; ++i) {
    const uint32_t scale = 2 * part + i;
    const int low = (packed[scale % 8] >> (scale / 8 * 4)) & 15;
    const int high = (packed[8 + scale % 4] >> (scale / 4 * 2)) & 3;
    block->sub[i] = static_cast<uint8_t>((low | high << 4) - 32);
  }
  const uint8_t* codes = super + 32 + part / 4 * 32;
  for (uint32_t i = 0; i < kBlockValues; ++i) {
    const int low = (codes[i] >> (2 * (part % 4))) & 3;
    block->q[i] = static_cast<uint8_t>(low | ((super[i] >> part) & 1) << 2);
  }
}

// Q4_K's super-block with 32 bytes of top bits (bit `part` of byte i) before the nibbles.
void ReadQ5K(const uint8_t* super, uint32_t part, WeightBlock* block) {
  ReadSixBitScales(super, part, block);
  ReadRun(super + 48, part, block);
  for (uint32_t i = 0; i < kBlockValues; ++i) {
    block->q[i] = static_cast<uint8_t>(block->q[i] | ((super[16 + i] >> part) & 1) << 4);
  }
}

// Super-block: d, 16 bits of tops and 4 bytes of low nibbles of 6-bit scales less 32, then 16 bytes
// of nibbles a 32-block.
void ReadIq4Xs(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super);
  const int high = (ReadU16(super + 2) >> (2 * part)) & 3;
  const int low = (super[4 + part / 2] >> (part % 2 * 4)) & 15;
  block->sub[0] = static_cast<uint8_t>((low | high << 4) - 32);
  ReadNibbles(super + 8 + 16 * part, block->q);
}

// The codes of four values from an entry of a code book and the four low bits of `signs`.
void ReadGridEntry(uint32_t entry, uint32_t signs, uint8_t* q) {
  for (uint32_t i = 0; i < 4; ++i) {
    q[i] = static_cast<uint8_t>(((entry >> (3 * i)) & 7) | ((signs >> i) & 1) << 3);
  }
}

// Super-block: d, 64 indices into the code book, then 32 bits a 32-block: four times 7 signs, and
// the scale. The eighth sign makes the number of negative values even.
void ReadIq3Xxs(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super);
  const uint8_t* bits = super + 66 + 4 * part;
  const uint32_t word = uint32_t{ReadU16(bits)} | uint32_t{ReadU16(bits + 2)} << 16;
  block->sub[0] = static_cast<uint8_t>(2 * (word >> 28) + 1);
  for (uint32_t i = 0; i < 8; ++i) {
    const uint32_t seven = (word >> (7 * (i / 2))) & 127;
    const uint32_t signs = seven | static_cast<uint32_t>(std::popcount(seven) & 1) << 7;
    ReadGridEntry(kIq3XxsGrid[super[2 + 8 * part + i]], signs >> (i % 2 * 4), block->q + 4 * i);
  }
}

// Super-block: d, 64 indices into the code book, 8 bytes of their ninth bits, 32 bytes of signs, and
// a nibble of scale a 32-block.
void ReadIq3S(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super);
  block->sub[0] = static_cast<uint8_t>(2 * ((super[106 + part / 2] >> (part % 2 * 4)) & 15) + 1);
  for (uint32_t i = 0; i < 8; ++i) {
    const uint32_t index = super[2 + 8 * part + i] | ((super[66 + part] >> i) & 1U) << 8;
    ReadGridEntry(kIq3SGrid[index], super[74 + 4 * part + i / 2] >> (i % 2 * 4), block->q + 4 * i);
  }
}

// Super-block: d, 16 scales, then 16 bytes of nibbles a 32-block.
void ReadIqWide(const uint8_t* super, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(super);
  std::memcpy(block->sub, super + 2 + 2 * part, 2);
  ReadNibbles(super + 18 + 16 * part, block->q);
}

// d, then four consecutive codes in each byte.
void ReadQ20(const uint8_t* bytes, uint32_t part, WeightBlock* block) {
  block->d = ReadU16(bytes);
  for (uint32_t i = 0; i < 8; ++i) {
    const uint32_t four = bytes[2 + 8 * part + i];
    const uint32_t codes = (four | four << 6 | four << 12 | four << 18) & 0x03030303;
    std::memcpy(block->q + 4 * i, &codes, 4);
  }
}

// The tensor's f32 scale, four scales in E4M3 without sign, then 8 bytes of nibbles for each of these.
void ReadNvfp4(const uint8_t* bytes, uint32_t part, WeightBlock* block) {
  std::memcpy(&block->outer, bytes, 4);
  block->outer *= 128;  // Read as an f16, E4M3 is 256 times too small. kFp4Values are doubled.
  for (uint32_t half = 0; half < 2; ++half) {
    const uint8_t scale = bytes[4 + 2 * part + half];
    block->sub[half] = scale == 0x7F ? 0 : scale & 0x7F;  // GGUF reads NaN as zero.
    const uint8_t* nibbles = bytes + 8 + 16 * part + 8 * half;
    for (uint32_t i = 0; i < 8; ++i) {
      block->q[16 * half + i] = nibbles[i] & 15;
      block->q[16 * half + 8 + i] = nibbles[i] >> 4;
    }
  }
}

// 2^(exponent - 128), as MXFP4 stores it, in bf16: exact, also the two subnormal ones.
uint16_t Bf16FromExponent(uint8_t exponent) {
  return static_cast<uint16_t>(exponent < 2 ? 0x20 << exponent : (exponent - 1) << 7);
}

// `p` is a block of the file. In a super-block, `part` chooses one of the 32-blocks.
void ReadBlock(WeightFormat format, const uint8_t* p, uint32_t part, WeightBlock& out) {
  out.outer = 0;
  out.d = out.m = out.sub[0] = out.sub[1] = 0;
  switch (format) {
    case WeightFormat::kQ4_0:
      out.d = ReadU16(p);
      ReadNibbles(p + 2, out.q);
      break;
    case WeightFormat::kQ4_1:
      out.d = ReadU16(p);
      out.m = ReadU16(p + 2);
      ReadNibbles(p + 4, out.q);
      break;
    case WeightFormat::kQ5_0:
      out.d = ReadU16(p);
      ReadFiveBits(p + 2, p + 6, out.q);
      break;
    case WeightFormat::kQ5_1:
      out.d = ReadU16(p);
      out.m = ReadU16(p + 2);
      ReadFiveBits(p + 4, p + 8, out.q);
      break;
    case WeightFormat::kQ8_0:
      out.d = ReadU16(p);
      for (uint32_t i = 0; i < kBlockValues; ++i) out.q[i] = p[2 + i] ^ 0x80;
      break;
    case WeightFormat::kQ2_K:
      ReadQ2K(p, part, &out);
      break;
    case WeightFormat::kQ3_K:
      ReadQ3K(p, part, &out);
      break;
    case WeightFormat::kQ4_K:
      ReadSixBitScales(p, part, &out);
      ReadRun(p + 16, part, &out);
      break;
    case WeightFormat::kQ5_K:
      ReadQ5K(p, part, &out);
      break;
    case WeightFormat::kQ6_K:
      ReadQ6K(p, part, &out);
      break;
    case WeightFormat::kIQ4_NL:
      out.d = ReadU16(p);
      ReadNibbles(p + 2, out.q);
      break;
    case WeightFormat::kIQ4_XS:
      ReadIq4Xs(p, part, &out);
      break;
    case WeightFormat::kIQ3_XXS:
      ReadIq3Xxs(p, part, &out);
      break;
    case WeightFormat::kIQ3_S:
      ReadIq3S(p, part, &out);
      break;
    case WeightFormat::kIQ_WIDE:
      return ReadIqWide(p, part, &out);
    case WeightFormat::kQ2_0:
      return ReadQ20(p, part, &out);
    case WeightFormat::kNVFP4:
      return ReadNvfp4(p, part, &out);
    case WeightFormat::kMXFP4:
      out.d = Bf16FromExponent(p[0]);
      ReadNibbles(p + 1, out.q);
      break;
    case WeightFormat::kF32:
    case WeightFormat::kF16:
    case WeightFormat::kBF16:
    case WeightFormat::kR8:
      KV_CHECK(InputFormOf(format) == InputForm::kBlocks);
  }
}

// With a constant format and everything inlined, the compiler uses vector instructions.
template <WeightFormat F>
[[gnu::flatten]] void ReadBlocks(const uint8_t* __restrict rows, size_t row_bytes, uint32_t block,
                                 WeightBlock* __restrict out, size_t count) {
  constexpr WeightFormatTraits kTraits = kWeightFormats[static_cast<size_t>(F)];
  constexpr uint32_t kParts = (kTraits.block_values + kBlockValues - 1) / kBlockValues;
  rows += size_t{block / kParts} * kTraits.block_bytes;
  for (size_t i = 0; i < count; ++i) ReadBlock(F, rows + i * row_bytes, block % kParts, out[i]);
}

}  // namespace

int CodeValue(const WeightFormatTraits& format, uint8_t q) {
  return format.code_values != nullptr ? format.code_values[q] : int{q} - format.zero_code();
}

float FloatFromBf16(uint16_t bits) { return std::bit_cast<float>(uint32_t{bits} << 16); }

void ReadFileBlocks(WeightFormat format, const std::byte* first_row, size_t row_bytes,
                    uint32_t block, std::span<WeightBlock> out) {
#define KVASIR_READER(unused, name, ...) ReadBlocks<WeightFormat::k##name>,
  static constexpr std::array kReaders = {KVASIR_WEIGHT_FORMATS(KVASIR_READER, KVASIR_READER, )};
#undef KVASIR_READER
  kReaders[static_cast<size_t>(format)](reinterpret_cast<const uint8_t*>(first_row), row_bytes,
                                        block, out.data(), out.size());
}

WeightBlock ReadFileBlock(WeightFormat format, const std::byte* file_row, uint32_t block) {
  WeightBlock out;
  ReadFileBlocks(format, file_row, 0, block, {&out, 1});
  return out;
}

BlockScales ScalesOf(WeightFormat format, const WeightBlock& block) {
  const WeightFormatTraits& traits = TraitsOf(format);
  const float d = format == WeightFormat::kMXFP4 ? FloatFromBf16(block.d) : FloatFromHalf(block.d);
  const float m = FloatFromHalf(block.m);
  const uint8_t first = block.sub[0];
  const uint8_t second = block.sub[1];
  if (!traits.has_super_blocks()) return {{d, d}, {m, m}};
  if (format == WeightFormat::kNVFP4) {
    return {{block.outer * FloatFromHalf(static_cast<uint16_t>(first << 7)),
             block.outer * FloatFromHalf(static_cast<uint16_t>(second << 7))},
            {0.0f, 0.0f}};
  }
  // 11 by at most 8 bits of mantissa: all products are exact.
  if (traits.minima == 2) {
    return {{d * static_cast<float>(first & 15), d * static_cast<float>(second & 15)},
            {-(m * static_cast<float>(first >> 4)), -(m * static_cast<float>(second >> 4))}};
  }
  if (traits.minima == 1) {
    const float scale = d * static_cast<float>(first);
    const float min = -(m * static_cast<float>(second));
    return {{scale, scale}, {min, min}};
  }
  const float scale = d * traits.scale_factor * static_cast<float>(static_cast<int8_t>(first));
  if (traits.scales == 1) return {{scale, scale}, {0.0f, 0.0f}};
  return {{scale, d * traits.scale_factor * static_cast<float>(static_cast<int8_t>(second))},
          {0.0f, 0.0f}};
}

void DequantizeBlock(WeightFormat format, const WeightBlock& block, float* out) {
  const BlockScales scales = ScalesOf(format, block);
  const WeightFormatTraits& traits = TraitsOf(format);
  // Loops without branches over a local array, so that the compiler uses vectors.
  int values[kBlockValues];
  const int zero = traits.zero_code();
  for (uint32_t i = 0; i < kBlockValues; ++i) values[i] = block.q[i] - zero;
  if (traits.code_values != nullptr) {
    for (uint32_t i = 0; i < kBlockValues; ++i) values[i] = CodeValue(traits, block.q[i]);
  }
  for (size_t half = 0; half < 2; ++half, out += 16) {
    // Adding -0 changes no number. Adding +0 would turn -0 into +0.
    const float scale = scales.scale[half], min = traits.minima != 0 ? scales.min[half] : -0.0f;
    for (size_t i = 0; i < 16; ++i)
      out[i] = scale * static_cast<float>(values[16 * half + i]) + min;
  }
}

}  // namespace kvasir
