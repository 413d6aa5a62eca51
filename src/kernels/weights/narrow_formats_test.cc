#include "kernels/weights/narrow_formats.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <fstream>
#include <string>
#include <vector>

namespace kvasir {
namespace {

// As in testdata/make_narrow.py.
std::vector<uint8_t> RandomNarrowBlocks(const NarrowFormat& format) {
  std::vector<uint8_t> bytes(size_t{1024} * format.block_bytes);
  uint32_t state = 1;
  for (uint8_t& byte : bytes) {
    state = state * 1664525 + 1013904223;
    byte = static_cast<uint8_t>(state >> 24);
  }
  return bytes;
}

float NarrowValue(const NarrowBlock& block, uint32_t i) {
  const int product = block.scales[i / 16] * block.codes[i];
  return block.d * static_cast<float>(product) / 8;
}

TEST(NarrowFormat, BlocksHaveTheValuesThatTheGgufPackageGivesThem) {
  std::ifstream file(std::string(KVASIR_TESTDATA_DIR) + "/narrow.txt");
  std::string name;
  uint32_t type = 0;
  uint64_t expected = 0;
  int count = 0;
  for (; file >> name >> type >> expected; ++count) {
    const NarrowFormat* format = FindNarrowFormat(type);
    ASSERT_NE(format, nullptr) << name;
    EXPECT_EQ(format->name, name);
    const std::vector<uint8_t> bytes = RandomNarrowBlocks(*format);
    uint64_t digest = 0;
    for (size_t at = 0; at < bytes.size(); at += format->block_bytes) {
      const NarrowBlock block = format->read(&bytes[at]);
      for (uint32_t i = 0; std::isfinite(block.d) && i < kNarrowBlockValues; ++i) {
        digest = digest * 1000003 + std::bit_cast<uint32_t>(NarrowValue(block, i));
      }
    }
    EXPECT_EQ(digest, expected) << name;
  }
  EXPECT_EQ(count, 5);
}

TEST(NarrowFormat, WideningKeepsIq1AndHardlyMovesIq2) {
  // By GGUF type: the error, relative to the largest value that a 32-block can have.
  const std::pair<uint32_t, float> bounds[] = {
      {19, 0.0f}, {29, 0.0f}, {16, 0x1p-11f}, {17, 0.007f}, {22, 0.007f}};
  for (const auto& [type, bound] : bounds) {
    const NarrowFormat& format = *FindNarrowFormat(type);
    const std::vector<uint8_t> bytes = RandomNarrowBlocks(format);
    std::vector<float> values(bytes.size() / format.block_bytes * kNarrowBlockValues);
    std::vector<std::byte> wide(FileRowBytes(format.wide, static_cast<uint32_t>(values.size())));
    WidenBlocks(format, std::as_bytes(std::span(bytes)), wide);
    DequantizeRow(format.wide, wide, values);
    for (size_t b = 0; b < bytes.size() / format.block_bytes; ++b) {
      const NarrowBlock block = format.read(&bytes[b * format.block_bytes]);
      if (!(std::abs(block.d) >= 0x1p-10f && std::abs(block.d) < 0x1p15f)) continue;
      for (uint32_t i = 0; i < kNarrowBlockValues; ++i) {
        const float scale = std::max(block.scales[i / 16], block.scales[(i / 16) ^ 1]);
        ASSERT_NEAR(values[b * kNarrowBlockValues + i], NarrowValue(block, i),
                    bound * std::abs(block.d) * scale * 43 / 8)
            << format.name << ", block " << b << ", value " << i;
      }
    }
  }
}

}  // namespace
}  // namespace kvasir
