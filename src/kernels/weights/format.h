// WeightFormat: how a row of weights lies in a model file, and what each value means.
//
// The file form is ggml's: a row of `cols` values in blocks of `block_values`, each block
// `block_bytes` long, little endian. Kernels never run on this form; matmul.h repacks it.
// Source: the GGUF/ggml format documents (block_q4_0 and so on), and for MXFP4 the OCP Microscaling
// specification.
#ifndef KVASIR_KERNELS_WEIGHTS_FORMAT_H_
#define KVASIR_KERNELS_WEIGHTS_FORMAT_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "kernels/weights/format_list.h"

namespace kvasir {

inline const WeightFormatTraits& TraitsOf(WeightFormat format) {
  return kWeightFormats[static_cast<size_t>(format)];
}
bool IsQuantized(WeightFormat format);  // All but F32, F16 and BF16.

// The form of activations that a format multiplies (kernels/matmul/matmul.h).
enum class InputForm : uint8_t { kFloats, kBlocks, kRotated };
InputForm InputFormOf(WeightFormat format);

// nullopt when no format has the name.
std::optional<WeightFormat> FindWeightFormat(std::string_view name);

// All names, for messages: "F32, F16, ... or R8".
std::string WeightFormatNames();

// Bytes of one row in the file. REQUIRES: cols is a multiple of block_values.
size_t FileRowBytes(WeightFormat format, uint32_t cols);

// The definition of the formats. Gives the same bits as ggml's reference dequantization. Slow: for the
// reference forward pass, quantization and tests. REQUIRES: file_row.size() == FileRowBytes(format, out.size()).
void DequantizeRow(WeightFormat format, std::span<const std::byte> file_row, std::span<float> out);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_FORMAT_H_
