#include "kernels/weights/narrow_formats.h"

#include <algorithm>
#include <bit>
#include <cstring>

#include "base/check.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/narrow_grids.h"

namespace kvasir {
namespace {

constexpr uint32_t kGridEntriesInBlock = kNarrowBlockValues / 8;

template <typename T>
T NumberAt(const uint8_t* bytes) {
  T number;
  std::memcpy(&number, bytes, sizeof(number));
  return number;
}

void PutHalfAt(uint8_t* bytes, float value) {
  const uint16_t bits = HalfFromFloat(value);
  std::memcpy(bytes, &bits, sizeof(bits));
}

// Sets values 8 * place to 8 * place + 7. All eight are shifted up or down by 1/8.
void SetIq1Entry(NarrowBlock& block, uint32_t place, uint32_t index, bool is_down, uint32_t scale) {
  block.scales[place / 2] = static_cast<uint8_t>(2 * (scale & 7) + 1);
  for (int i = 0, digits = kIq1Grid[index]; i < 8; ++i, digits /= 3) {
    block.codes[8 * place + i] = static_cast<int8_t>(8 * (digits % 3 - 1) + (is_down ? -1 : 1));
  }
}

void SetIq2Entry(NarrowBlock& block, uint32_t place, uint32_t digits, uint32_t signs,
                 uint32_t scale) {
  static constexpr int8_t kIq2Values[2][3] = {{8, 25, 43}, {-8, -25, -43}};
  block.scales[place / 2] = static_cast<uint8_t>(2 * (scale & 15) + 1);
  for (uint32_t i = 0; i < 8; ++i, digits /= 3) {
    block.codes[8 * place + i] = kIq2Values[(signs >> i) & 1][digits % 3];
  }
}

// The seven low bits, and an eighth that makes the number of negative values even.
uint32_t WithEighthSign(uint32_t bits) {
  return (bits & 127) | static_cast<uint32_t>(std::popcount(bits & 127) & 1) << 7;
}

// d, 32 low bytes of indices, then 16 bits for 32 values: four times 3 top bits, the scale, the shift.
NarrowBlock ReadIq1S(const uint8_t* bytes) {
  NarrowBlock block;
  block.d = FloatFromHalf(NumberAt<uint16_t>(bytes));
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
  block.d = FloatFromHalf(static_cast<uint16_t>(d));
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
  block.d = FloatFromHalf(NumberAt<uint16_t>(bytes));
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
  block.d = FloatFromHalf(NumberAt<uint16_t>(bytes));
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
  block.d = FloatFromHalf(NumberAt<uint16_t>(bytes));
  for (uint32_t i = 0; i < kGridEntriesInBlock; ++i) {
    const uint32_t top = (bytes[66 + i / 4] >> (i % 4 * 2)) & 3;
    SetIq2Entry(block, i, kIq2SGrid[bytes[2 + i] | top << 8], bytes[34 + i],
                bytes[74 + i / 4] >> (i / 2 % 2 * 4));
  }
  return block;
}

// The opposite of ReadQ6K in block.cc.
void WidenToQ6K(const NarrowBlock& block, uint8_t* out) {
  std::memset(out, 0, 192);
  for (uint32_t i = 0; i < kNarrowBlockValues; ++i) {
    const uint32_t half = i / 128;
    const uint32_t quarter = i / 32 % 4;
    const int code = block.codes[i] + 32;
    out[half * 64 + i % 64] |= static_cast<uint8_t>((code & 15) << (quarter / 2 * 4));
    out[128 + half * 32 + i % 32] |= static_cast<uint8_t>((code >> 4) << (quarter * 2));
  }
  std::memcpy(out + 192, block.scales, sizeof(block.scales));
  PutHalfAt(out + 208, block.d / 8);
}

// A block of Q8_0 has one scale for two of IQ2's. The half with the larger one keeps its codes,
// doubled, and those of the other half are rounded.
void WidenToQ8(const NarrowBlock& block, uint8_t* out) {
  for (uint32_t half = 0; half < kNarrowBlockValues / 16; ++half) {
    const auto larger = static_cast<float>(std::max(block.scales[half], block.scales[half ^ 1]));
    if (half % 2 == 0) {
      PutHalfAt(out, block.d * larger / 16);
      out += 2;
    }
    const float factor = 2 * static_cast<float>(block.scales[half]) / larger;
    for (uint32_t i = 0; i < 16; ++i) {
      // The scales are odd, so there are no ties. The offset makes the conversion round down.
      const float shifted = static_cast<float>(block.codes[16 * half + i]) * factor + 128.5f;
      *out++ = static_cast<uint8_t>(static_cast<int>(shifted) - 128);
    }
  }
}

constexpr NarrowFormat kNarrowFormats[] = {{"IQ2_XXS", 16, 66, WeightFormat::kQ8_0, ReadIq2Xxs},
                                           {"IQ2_XS", 17, 74, WeightFormat::kQ8_0, ReadIq2Xs},
                                           {"IQ1_S", 19, 50, WeightFormat::kQ6_K, ReadIq1S},
                                           {"IQ2_S", 22, 82, WeightFormat::kQ8_0, ReadIq2S},
                                           {"IQ1_M", 29, 56, WeightFormat::kQ6_K, ReadIq1M}};

}  // namespace

const NarrowFormat* FindNarrowFormat(uint32_t gguf_type) {
  for (const NarrowFormat& format : kNarrowFormats) {
    if (format.gguf_type == gguf_type) return &format;
  }
  return nullptr;
}

void WidenBlocks(const NarrowFormat& format, std::span<const std::byte> blocks,
                 std::span<std::byte> out) {
  const size_t wide_bytes = FileRowBytes(format.wide, kNarrowBlockValues);
  const size_t count = blocks.size() / format.block_bytes;
  KV_CHECK_EQ(out.size(), count * wide_bytes);
  const auto widen = format.wide == WeightFormat::kQ6_K ? WidenToQ6K : WidenToQ8;
  for (size_t i = 0; i < count; ++i) {
    widen(format.read(reinterpret_cast<const uint8_t*>(&blocks[i * format.block_bytes])),
          reinterpret_cast<uint8_t*>(&out[i * wide_bytes]));
  }
}

}  // namespace kvasir
