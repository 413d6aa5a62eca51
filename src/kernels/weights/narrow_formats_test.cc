#include "kernels/weights/narrow_formats.h"

#include <gtest/gtest.h>

#include <bit>
#include <cmath>
#include <fstream>
#include <string>
#include <vector>

#include "kernels/matmul/matmul.h"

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
    const uint32_t cols = 1024 * format->block_values;
    std::vector<std::byte> wide(FileRowBytes(format->wide, cols));
    WidenBlocks(*format, std::as_bytes(std::span(bytes)), wide);
    std::vector<float> values(cols);
    DequantizeRow(format->wide, wide, values);
    uint64_t digest = 0;
    for (const float value : values) {
      if (std::isfinite(value)) digest = digest * 1000003 + std::bit_cast<uint32_t>(value);
    }
    EXPECT_EQ(digest, expected) << name;
    EXPECT_LE(8 * PackedPanelBytes(format->wide, cols), 5 * kPanelRows * cols) << name;
  }
  EXPECT_EQ(count, 7);
}

}  // namespace
}  // namespace kvasir
