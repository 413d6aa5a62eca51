// The slow twin of CpuImageEncoder: the same steps in double precision, straight from the file.
//
// It has no pieces, no padding and no rounding of keys, and it calls no fast kernel.
// Thread: pure function.
#ifndef KVASIR_MODEL_VISION_REFERENCE_ENCODER_H_
#define KVASIR_MODEL_VISION_REFERENCE_ENCODER_H_

#include <cstdint>
#include <span>
#include <vector>

#include "gguf/file.h"
#include "model/vision/encoder_config.h"
#include "model/vision/unit_shape.h"

namespace kvasir {

// Returns [shape.encoded_rows()][config.row_floats()], without the rows between lines.
// REQUIRES: `config` was read from `file`, whose tensors can be read; otherwise as ImageEncoder::Start.
std::vector<std::vector<double>> EncodeImageReference(const GgufFile& file,
                                                      const EncoderConfig& config,
                                                      const UnitShape& shape,
                                                      std::span<const uint8_t> pixels);

}  // namespace kvasir

#endif  // KVASIR_MODEL_VISION_REFERENCE_ENCODER_H_
