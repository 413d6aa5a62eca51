// Random matrices in the formats that have a code book. For tests.
#ifndef KVASIR_KERNELS_WEIGHTS_RANDOM_LOW_BITS_FOR_TEST_H_
#define KVASIR_KERNELS_WEIGHTS_RANDOM_LOW_BITS_FOR_TEST_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <vector>

#include "base/rng.h"
#include "kernels/weights/narrow_formats.h"
#include "kernels/weights/random_file_for_test.h"

namespace kvasir {

// The numbers of IQ1_S to IQ3_S in GGUF files.
inline constexpr std::array<uint32_t, 7> kLowBitGgufTypes = {19, 29, 16, 17, 22, 18, 21};

// As the loader presents it: IQ1 and IQ2 are widened.
struct LowBitMatrix {
  WeightFormat format;
  const NarrowFormat* narrow;
  std::vector<std::byte> rows;
};

inline LowBitMatrix RandomLowBitMatrix(uint32_t gguf_type, uint32_t rows, uint32_t cols,
                                       Scales scales, Rng& rng) {
  const NarrowFormat* const narrow = FindNarrowFormat(gguf_type);
  if (narrow == nullptr) {
    const WeightFormat format = gguf_type == 18 ? WeightFormat::kIQ3_XXS : WeightFormat::kIQ3_S;
    return {format, nullptr, RandomFile(format, rows, cols, scales, rng)};
  }
  std::vector<std::byte> wide(rows * FileRowBytes(narrow->wide, cols));
  std::vector<std::byte> block(narrow->block_bytes);
  const size_t wide_bytes = TraitsOf(narrow->wide).block_bytes;
  for (size_t at = 0; at < wide.size(); at += wide_bytes) {
    for (std::byte& byte : block) byte = static_cast<std::byte>(rng.Below(256));
    WidenBlocks(*narrow, block, {&wide[at], wide_bytes});
    const uint16_t scale = RandomHalf(scales, rng);
    std::memcpy(&wide[at], &scale, sizeof scale);
  }
  return {narrow->wide, narrow, wide};
}

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_RANDOM_LOW_BITS_FOR_TEST_H_
