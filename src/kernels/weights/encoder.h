// EncodeRow: converts floats to a row of a weight format, for `kvasir quantize`. The opposite of
// DequantizeRow.
//
// Q8_0, Q4_0, Q4_1, Q5_0: the scale follows from the block's extremes, and values are rounded to
// the nearest code. The bytes are the same as the gguf package's. Q4_K, Q6_K: a search finds
// scales with a small sum of squared errors. It tries several grids for each sub-block, refines each
// by least squares, and then tries the neighbours of the rounded scales. Deterministic. Thread: pure function.
#ifndef KVASIR_KERNELS_WEIGHTS_ENCODER_H_
#define KVASIR_KERNELS_WEIGHTS_ENCODER_H_

#include <cstddef>
#include <span>

#include "kernels/weights/format.h"

namespace kvasir {

// F32, F16, BF16, Q4_0, Q4_1, Q5_0, Q8_0, Q4_K, Q6_K and R8.
bool CanEncode(WeightFormat format);

// Fills `out` from finite values. F16 and scales beyond 65,504 become infinity. A caller that
// cannot exclude such values must check the result with DequantizeRow.
// REQUIRES: CanEncode(format), values.size() a multiple of the format's block_values, out.size() ==
// FileRowBytes(format, values.size()).
void EncodeRow(WeightFormat format, std::span<const float> values, std::span<std::byte> out);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_ENCODER_H_
