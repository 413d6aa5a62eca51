// GgufOutput: the header of the file that `kvasir quantize` writes. It has another file's metadata and
// tensors, some of them in another format.
//
// Metadata are copied byte for byte with two exceptions: general.file_type,
// general.quantization_version and general.alignment are replaced, and the keys of split files are
// left out.
// Version 3. No I/O. Thread: pure function.
#ifndef KVASIR_GGUF_OUTPUT_H_
#define KVASIR_GGUF_OUTPUT_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "gguf/file.h"
#include "kernels/weights/narrow_formats.h"

namespace kvasir {

// A tensor of a file, and the format that it is to be written in.
struct PlannedTensor {
  const GgufTensor* tensor = nullptr;
  WeightFormat format = WeightFormat::kF32;
  // The format that the type asks for, if the rows are not a whole number of its blocks.
  std::optional<WeightFormat> instead_of = std::nullopt;

  uint64_t bytes() const {
    return tensor->rows() * StoredRowBytes(format, static_cast<uint32_t>(tensor->cols()));
  }
};

struct GgufOutput {
  std::string header;             // All bytes before the tensors' data, padding included.
  std::vector<uint64_t> offsets;  // Where each planned tensor's data begins in the file.
  uint64_t file_bytes = 0;
};

// `file_type` is general.file_type's number. Tensors keep their order.
// REQUIRES: each tensor's columns are a multiple of its new format's block_values.
GgufOutput LayOutGguf(const GgufFile& source, std::span<const PlannedTensor> tensors,
                      uint32_t file_type);

}  // namespace kvasir

#endif  // KVASIR_GGUF_OUTPUT_H_
