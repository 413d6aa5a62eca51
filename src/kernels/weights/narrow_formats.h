// NarrowFormat: the formats IQ1 and IQ2, which have no kernels. Their blocks are widened to a
// WeightFormat when a model is loaded.
//
// IQ1 becomes Q6_K, which holds the same values; only a scale below 2^-11 loses up to three bits.
// No quantized format holds those of IQ2. They become Q8_0, which moves a value by at most 0.7 % of
// the largest one that its 32-block can have. Thread: pure functions.
// Source: the GGUF/ggml format documents (block_iq1_s and so on).
#ifndef KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_
#define KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "kernels/weights/format.h"

namespace kvasir {

inline constexpr uint32_t kNarrowBlockValues = 256;

// One block, taken apart. Value i is d * scales[i / 16] * codes[i] / 8.
struct NarrowBlock {
  float d;
  uint8_t scales[kNarrowBlockValues / 16];
  int8_t codes[kNarrowBlockValues];
};

struct NarrowFormat {
  std::string_view name;
  uint32_t gguf_type;
  uint32_t block_bytes;
  WeightFormat wide;
  NarrowBlock (*read)(const uint8_t* block);
};

// nullptr if the type is not one of them.
const NarrowFormat* FindNarrowFormat(uint32_t gguf_type);

// REQUIRES: `blocks` are whole ones, and `out` has the size of as many values in format.wide.
void WidenBlocks(const NarrowFormat& format, std::span<const std::byte> blocks,
                 std::span<std::byte> out);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_
