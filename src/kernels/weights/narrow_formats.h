// NarrowFormat: a format of GGUF files that is widened to a WeightFormat when a model is loaded. No
// value changes.
//
// The five formats of IQ1 and IQ2 have twelve values in all, and become IQ_WIDE with codes of 4 bits.
// Q1_0 becomes Q2_0. Each block of NVFP4 gets its tensor's scale in front, so that no reader of rows can
// miss that scale; it must be the same along a row. Thread: pure functions.
// Source: the GGUF/ggml format documents (block_iq1_s and so on).
#ifndef KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_
#define KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "kernels/weights/format.h"

namespace kvasir {

struct NarrowFormat {
  std::string_view name;
  uint32_t gguf_type;
  uint32_t block_values;
  uint32_t block_bytes;
  WeightFormat wide;
  void (*widen)(const uint8_t* block, uint8_t* out);
};

// nullptr if the type is not one of them.
const NarrowFormat* FindNarrowFormat(uint32_t gguf_type);

// Only NVFP4 uses `tensor_scale`.
// REQUIRES: `blocks` are whole ones, and `out` has the size of as many values in format.wide.
void WidenBlocks(const NarrowFormat& format, std::span<const std::byte> blocks,
                 std::span<std::byte> out, float tensor_scale = 1);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_
