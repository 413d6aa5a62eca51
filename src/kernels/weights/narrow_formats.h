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
#include <vector>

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

inline constexpr uint32_t kNvfp4GgufType = 40;

// nullptr if the type is not one of them.
const NarrowFormat* FindNarrowFormat(uint32_t gguf_type);

// Only NVFP4 uses `tensor_scale`.
// REQUIRES: `blocks` are whole ones, and `out` has the size of as many values in format.wide.
void WidenBlocks(const NarrowFormat& format, std::span<const std::byte> blocks,
                 std::span<std::byte> out, float tensor_scale = 1);

// As FileRowBytes, but without the copies of the tensor's scale that NVFP4 has only while it is loaded.
size_t StoredRowBytes(WeightFormat format, uint32_t cols);

struct Iq1InQ6K {
  std::vector<uint8_t> blocks;
  std::vector<uint64_t>
      rounded_scales;  // The number of each inexact block, then its scale's 16 bits.
};
// For ModelDigester. REQUIRES: `wide` has whole blocks of IQ_WIDE that were made from IQ1.
Iq1InQ6K ConvertIq1ToQ6K(std::span<const std::byte> wide);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_NARROW_FORMATS_H_
