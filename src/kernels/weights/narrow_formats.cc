#include "kernels/weights/narrow_formats.h"

#include <bit>
#include <cstring>

#include "base/check.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/narrow_grids.h"

namespace kvasir {
namespace {

constexpr uint32_t kGridEntriesInBlock = 32;

// One block of IQ1 or IQ2, taken apart. Value i is d * scales[i / 16] * kIqWideValues[codes[i]] / 8.
struct NarrowBlock {
  uint16_t d;  // Bits of an f16.
  uint8_t scales[16];
  uint8_t codes[256];
};

template <typename T>
T NumberAt(const uint8_t* bytes) {
  T number;
  std::memcpy(&number, bytes, sizeof(number));
  return number;
}

// Sets values 8 * place to 8 * place + 7. All eight are shifted up or down by 1/8.
void SetIq1Entry(NarrowBlock& block, uint32_t place, uint32_t index, bool is_down, uint32_t scale) {
  block.scales[place / 2] = static_cast<uint8_t>(2 * (scale & 7) + 1);
  for (int i = 0, digits = kIq1Grid[index]; i < 8; ++i, digits /= 3) {
    block.codes[8 * place + i] = kIq1Codes[is_down ? 1 : 0][digits % 3];
  }
}

void SetIq2Entry(NarrowBlock& block, uint32_t place, uint32_t digits, uint32_t signs,
                 uint32_t scale) {
  block.scales[place / 2] = static_cast<uint8_t>(2 * (scale & 15) + 1);
  for (uint32_t i = 0; i < 8; ++i, digits /= 3) {
    block.codes[8 * place + i] = static_cast<uint8_t>(digits % 3 | ((signs >> i) & 1) << 3);
  }
}

// The seven low bits, and an eighth that makes the number of negative values even.
uint32_t WithEighthSign(uint32_t bits) {
  return (bits & 127) | static_cast<uint32_t>(std::popcount(bits & 127) & 1) << 7;
}

// d, 32 low bytes of indices, then 16 bits for 32 values: four times 3 top bits, the scale, the shift.
NarrowBlock ReadIq1S(const uint8_t* bytes) {
  NarrowBlock block;
  block.d = NumberAt<uint16_t>(bytes);
  for (uint32_t i = 0; i < kGridEntriesInBlock; ++i) {
    const uint32_t word = NumberAt<uint16_t>(bytes + 34 + i / 4 * 2);
    const uint32_t top = (word >> (i % 4 * 3)) & 7;
    SetIq1Entry(block, i, bytes[2 + i] | top << 8, (word >> 15) != 0, word >> 12);
  }
  return block;
}

// 32 low bytes of indices, 32 nibbles with 3 top bits and the shift, then four times 16 bits: four
// scales and a nibble of d.
NarrowBlock ReadIq1M(const uint8_t* bytes) {
  NarrowBlock block;
  uint32_t d = 0;
  for (uint32_t i = 0; i < 4; ++i) d |= (uint32_t{bytes[49 + 2 * i]} >> 4) << (4 * i);
  block.d = static_cast<uint16_t>(d);
  for (uint32_t i = 0; i < kGridEntriesInBlock; ++i) {
    const uint32_t nibble = bytes[32 + i / 2] >> (i % 2 * 4);
    const uint32_t word = NumberAt<uint16_t>(bytes + 48 + i / 8 * 2);
    SetIq1Entry(block, i, bytes[i] | (nibble & 7) << 8, (nibble & 8) != 0, word >> (i / 2 % 4 * 3));
  }
  return block;
}

// d, then for 32 values four indices and 32 bits: four times 7 signs, and the scale.
NarrowBlock ReadIq2Xxs(const uint8_t* bytes) {
  NarrowBlock block;
  block.d = NumberAt<uint16_t>(bytes);
  for (uint32_t i = 0; i < kGridEntriesInBlock; ++i) {
    const uint8_t* part = bytes + 2 + i / 4 * 8;
    const auto word = NumberAt<uint32_t>(part + 4);
    SetIq2Entry(block, i, kIq2XxsGrid[part[i % 4]], WithEighthSign(word >> (i % 4 * 7)),
                word >> 28);
  }
  return block;
}

// d, 32 times an index of 9 bits and 7 signs, then 16 nibbles of scales.
NarrowBlock ReadIq2Xs(const uint8_t* bytes) {
  NarrowBlock block;
  block.d = NumberAt<uint16_t>(bytes);
  for (uint32_t i = 0; i < kGridEntriesInBlock; ++i) {
    const uint32_t word = NumberAt<uint16_t>(bytes + 2 + 2 * i);
    SetIq2Entry(block, i, kIq2XsGrid[word & 511], WithEighthSign(word >> 9),
                bytes[66 + i / 4] >> (i / 2 % 2 * 4));
  }
  return block;
}

// d, 32 low bytes of indices, 32 bytes of signs, 32 times 2 top bits, then 16 nibbles of scales.
NarrowBlock ReadIq2S(const uint8_t* bytes) {
  NarrowBlock block;
  block.d = NumberAt<uint16_t>(bytes);
  for (uint32_t i = 0; i < kGridEntriesInBlock; ++i) {
    const uint32_t top = (bytes[66 + i / 4] >> (i % 4 * 2)) & 3;
    SetIq2Entry(block, i, kIq2SGrid[bytes[2 + i] | top << 8], bytes[34 + i],
                bytes[74 + i / 4] >> (i / 2 % 2 * 4));
  }
  return block;
}

// The opposite of ReadIqWide in block.cc.
template <NarrowBlock (*kRead)(const uint8_t*)>
void WidenIq(const uint8_t* bytes, uint8_t* out) {
  const NarrowBlock block = kRead(bytes);
  std::memcpy(out, &block.d, 2);
  std::memcpy(out + 2, block.scales, sizeof(block.scales));
  for (size_t part = 0; part < 8; ++part) {
    const uint8_t* codes = block.codes + 32 * part;
    for (size_t i = 0; i < 16; ++i) {
      out[18 + 16 * part + i] = static_cast<uint8_t>(codes[i] | codes[16 + i] << 4);
    }
  }
}

// d, then a bit for each value: 0 is -d and 1 is d. In Q2_0 these are the codes 0 and 2.
void WidenQ10(const uint8_t* bytes, uint8_t* out) {
  for (size_t half = 0; half < 2; ++half, out += 18) {
    std::memcpy(out, bytes, 2);
    for (size_t i = 0; i < 8; ++i) {
      uint32_t bits = bytes[2 + 8 * half + i];
      bits = (bits | bits << 4) & 0x0F0F;
      bits = (bits | bits << 2) & 0x3333;
      bits = (bits << 1 | bits << 2) & 0xAAAA;
      std::memcpy(out + 2 + 2 * i, &bits, 2);
    }
  }
}

void WidenNvfp4(const uint8_t* bytes, uint8_t* out) { std::memcpy(out + sizeof(float), bytes, 36); }

constexpr NarrowFormat kNarrowFormats[] = {
    {"IQ2_XXS", 16, 256, 66, WeightFormat::kIQ_WIDE, WidenIq<ReadIq2Xxs>},
    {"IQ2_XS", 17, 256, 74, WeightFormat::kIQ_WIDE, WidenIq<ReadIq2Xs>},
    {"IQ1_S", 19, 256, 50, WeightFormat::kIQ_WIDE, WidenIq<ReadIq1S>},
    {"IQ2_S", 22, 256, 82, WeightFormat::kIQ_WIDE, WidenIq<ReadIq2S>},
    {"IQ1_M", 29, 256, 56, WeightFormat::kIQ_WIDE, WidenIq<ReadIq1M>},
    {"NVFP4", kNvfp4GgufType, 64, 36, WeightFormat::kNVFP4, WidenNvfp4},
    {"Q1_0", 41, 128, 18, WeightFormat::kQ2_0, WidenQ10}};

}  // namespace

const NarrowFormat* FindNarrowFormat(uint32_t gguf_type) {
  for (const NarrowFormat& format : kNarrowFormats) {
    if (format.gguf_type == gguf_type) return &format;
  }
  return nullptr;
}

void WidenBlocks(const NarrowFormat& format, std::span<const std::byte> blocks,
                 std::span<std::byte> out, float tensor_scale) {
  const size_t wide_bytes = FileRowBytes(format.wide, format.block_values);
  const size_t count = blocks.size() / format.block_bytes;
  KV_CHECK_EQ(out.size(), count * wide_bytes);
  for (size_t i = 0; i < count; ++i) {
    auto* const wide = reinterpret_cast<uint8_t*>(&out[i * wide_bytes]);
    format.widen(reinterpret_cast<const uint8_t*>(&blocks[i * format.block_bytes]), wide);
    if (format.wide == WeightFormat::kNVFP4) std::memcpy(wide, &tensor_scale, sizeof(float));
  }
}

size_t StoredRowBytes(WeightFormat format, uint32_t cols) {
  const size_t copies = format == WeightFormat::kNVFP4 ? cols / TraitsOf(format).block_values : 0;
  return FileRowBytes(format, cols) - copies * sizeof(float);
}

// The opposite of ReadQ6K in block.cc.
Iq1InQ6K ConvertIq1ToQ6K(std::span<const std::byte> wide) {
  const size_t from_bytes = TraitsOf(WeightFormat::kIQ_WIDE).block_bytes;
  const size_t to_bytes = TraitsOf(WeightFormat::kQ6_K).block_bytes;
  Iq1InQ6K result;
  result.blocks.resize(wide.size() / from_bytes * to_bytes);
  for (size_t block = 0; block < wide.size() / from_bytes; ++block) {
    const auto* const in = reinterpret_cast<const uint8_t*>(&wide[block * from_bytes]);
    uint8_t* const out = &result.blocks[block * to_bytes];
    for (size_t i = 0; i < 256; ++i) {
      const size_t half = i / 128;
      const size_t quarter = i / 32 % 4;
      const int code = 32 + kIqWideValues[in[18 + i / 32 * 16 + i % 16] >> (i / 16 % 2 * 4) & 15];
      out[half * 64 + i % 64] |= static_cast<uint8_t>((code & 15) << (quarter / 2 * 4));
      out[128 + half * 32 + i % 32] |= static_cast<uint8_t>((code >> 4) << (quarter * 2));
    }
    const auto d = NumberAt<uint16_t>(in);
    const uint16_t eighth = HalfFromFloat(FloatFromHalf(d) / 8);
    std::memcpy(out + 192, in + 2, 16);
    std::memcpy(out + 208, &eighth, 2);
    if (FloatFromHalf(eighth) * 8 != FloatFromHalf(d))
      result.rounded_scales.push_back(block << 16 | d);
  }
  return result;
}

}  // namespace kvasir
