// The list of weight formats, as plain data.
//
// KVASIR_WEIGHT_FORMATS lists all formats but R8, which has kernels of its own (kernels/rotated). The
// layouts of repacked weights, the GPU's kernels, the names that tools accept and the tensor types of
// GGUF files are derived from it. The kernels of every instruction set include this file, so it must
// not define functions that they could compile (kernels/matmul/layout.h says why).
#ifndef KVASIR_KERNELS_WEIGHTS_FORMAT_LIST_H_
#define KVASIR_KERNELS_WEIGHTS_FORMAT_LIST_H_

#include <cstdint>
#include <string_view>

namespace kvasir {

// Calls FLOATS or QUANTIZED for each format, with `with` and the members of its WeightFormatTraits:
// name, GGUF type, values and bytes of a block, code bits, scales, minima, code values, scale factor.
#define KVASIR_WEIGHT_FORMATS(FLOATS, QUANTIZED, with)                \
  FLOATS(with, F32, 0, 1, 4)                                          \
  FLOATS(with, F16, 1, 1, 2)                                          \
  QUANTIZED(with, Q4_0, 2, 32, 18, 4, 1, 0)                           \
  QUANTIZED(with, Q4_1, 3, 32, 20, 4, 1, 1)                           \
  QUANTIZED(with, Q5_0, 6, 32, 22, 5, 1, 0)                           \
  QUANTIZED(with, Q8_0, 8, 32, 34, 8, 1, 0)                           \
  QUANTIZED(with, Q4_K, 12, 256, 144, 4, 1, 1)                        \
  QUANTIZED(with, Q6_K, 14, 256, 210, 6, 2, 0)                        \
  FLOATS(with, BF16, 30, 1, 2)                                        \
  QUANTIZED(with, Q5_1, 7, 32, 24, 5, 1, 1)                           \
  QUANTIZED(with, Q2_K, 10, 256, 84, 2, 2, 2)                         \
  QUANTIZED(with, Q3_K, 11, 256, 110, 3, 2, 0)                        \
  QUANTIZED(with, Q5_K, 13, 256, 176, 5, 1, 1)                        \
  QUANTIZED(with, IQ4_NL, 20, 32, 18, 4, 1, 0, kIq4Values)            \
  QUANTIZED(with, IQ4_XS, 23, 256, 136, 4, 1, 0, kIq4Values)          \
  QUANTIZED(with, MXFP4, 39, 32, 17, 4, 1, 0, kFp4Values)             \
  QUANTIZED(with, IQ3_XXS, 18, 256, 98, 4, 1, 0, kIq3XxsValues, 0.5f) \
  QUANTIZED(with, IQ3_S, 21, 256, 110, 4, 1, 0, kIq3SValues)          \
  QUANTIZED(with, Q2_0, 42, 64, 18, 2, 1, 0)                          \
  QUANTIZED(with, NVFP4, kNoGgufType, 64, 40, 4, 2, 0, kFp4Values)    \
  QUANTIZED(with, IQ_WIDE, kNoGgufType, 256, 146, 4, 2, 0, kIqWideValues, 0.125f)

// The format exists only in memory: narrow_formats.h makes it from those of files.
inline constexpr uint32_t kNoGgufType = UINT32_MAX;

// kF32, kQ4_0 and so on.
#define KVASIR_FORMAT_ID(unused, name, ...) k##name,
enum class WeightFormat : uint8_t {
  KVASIR_WEIGHT_FORMATS(KVASIR_FORMAT_ID, KVASIR_FORMAT_ID, ) kR8
};
#undef KVASIR_FORMAT_ID

struct WeightFormatTraits {
  std::string_view name;  // As ggml and all tools spell it.
  uint32_t gguf_type;     // The number that GGUF files give it.
  uint32_t block_values;  // Values in a block; a row is a whole number of blocks.
  uint32_t block_bytes;

  // Quantized formats only; 0 for the others. A value is scale * code, plus a minimum if the format
  // has minima. 32 values share `scales` scales and `minima` minima (2: one for each half).
  int code_bits = 0;
  int scales = 0;
  int minima = 0;
  const int8_t* code_values = nullptr;  // What each code stands for; null: codes are numbers.
  float scale_factor =
      1;  // For the scale of a super-block. A power of two, so that it never rounds.

  constexpr bool is_quantized() const { return code_bits != 0; }
  // The scales (and minima) of 32 values are themselves quantized, with one scale for 256 values.
  constexpr bool has_super_blocks() const { return block_values == 256 || scales == 2; }
  // The code that stands for 0 in formats without minima and code_values.
  constexpr int zero_code() const {
    if (code_bits == 2 && minima == 0) return 1;  // Q2_0 has the values -1 to 2.
    return minima != 0 || code_values != nullptr ? 0 : (1 << code_bits) / 2;
  }
  // The bits of the integers that are multiplied: those of a code, or 5 or 8 for code_values.
  constexpr int value_bits() const {
    if (code_values == nullptr) return code_bits;
    for (int code = 0; code < 16; ++code) {
      if (code_values[code] < -16 || code_values[code] > 15) return 8;
    }
    return 5;
  }
};

// IQ4_NL, IQ4_XS: a cubic. MXFP4, NVFP4: the values of FP4 (E2M1) doubled.
inline constexpr int8_t kIq4Values[16] = {-127, -104, -83, -65, -49, -35, -22, -10,
                                          1,    13,   25,  38,  53,  69,  89,  113};
inline constexpr int8_t kFp4Values[16] = {0, 1, 2, 3, 4, 6, 8, 12, 0, -1, -2, -3, -4, -6, -8, -12};
// The IQ3 formats have 16 values too, so their blocks are read as codes of 4 bits, the sign on top.
inline constexpr int8_t kIq3XxsValues[16] = {2,  6,  10,  14,  18,  22,  26,  31,
                                             -2, -6, -10, -14, -18, -22, -26, -31};
inline constexpr int8_t kIq3SValues[16] = {1,  3,  5,  7,  9,  11,  13,  15,
                                           -1, -3, -5, -7, -9, -11, -13, -15};
// The magnitudes of IQ2, then those of IQ1, in eighths.
inline constexpr int8_t kIqWideValues[16] = {8,  25,  43,  1,  7,  9,  0, 0,
                                             -8, -25, -43, -1, -7, -9, 0, 0};

// Only Kvasir knows this number. It lies far from those of ggml.
inline constexpr WeightFormatTraits kR8Traits = {"R8", 808, 64, 68, 8, 1, 0};

// In the order of WeightFormat.
#define KVASIR_FORMAT_TRAITS(unused, name, ...) {#name, __VA_ARGS__},
inline constexpr WeightFormatTraits kWeightFormats[] = {
    KVASIR_WEIGHT_FORMATS(KVASIR_FORMAT_TRAITS, KVASIR_FORMAT_TRAITS, ) kR8Traits};
#undef KVASIR_FORMAT_TRAITS
inline constexpr int kWeightFormatCount = sizeof(kWeightFormats) / sizeof(kWeightFormats[0]);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_FORMAT_LIST_H_
