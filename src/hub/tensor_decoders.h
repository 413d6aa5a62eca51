// Views of tensors whose type is no WeightFormat: FP8 and FP4 in folders, narrow formats in GGUF files.
// They decode only the part that is read. The tensors' bytes must outlive them. Thread: pure functions.
//
// Sources: the OCP specifications of FP8 and of Microscaling formats.
#ifndef KVASIR_HUB_TENSOR_DECODERS_H_
#define KVASIR_HUB_TENSOR_DECODERS_H_

#include <cstdint>
#include <vector>

#include "gguf/file.h"
#include "hub/safetensors.h"
#include "hub/tensor_view.h"

namespace kvasir {

// What config.json says about tensors in FP8.
struct Fp8Settings {
  WeightFormat format = WeightFormat::kBF16;  // The model's dtype.
  // The values that share a scale. The last blocks of a matrix may be smaller.
  uint32_t block_rows = 128;
  uint32_t block_cols = 128;
};

bool IsFp8(const Safetensor& tensor);

// Each value times its scale, rounded to settings.format as Transformers does. There may be one scale,
// one for each row or expert, or one for each block. Blocks have the size in `settings` if the number
// of scales fits it; otherwise the scales must divide the matrix evenly. REQUIRES: IsFp8(values).
TensorView Fp8View(const Safetensor& values, const Safetensor& scales, const Fp8Settings& settings);

// Blocks of MXFP4 as GGUF has them, from codes [..., 16] and exponents [...]. No value changes.
TensorView Mxfp4View(const Safetensor& codes, const Safetensor& exponents);

// Blocks of NVFP4 from codes [experts, rows, cols / 2] and E4M3 scales [experts, rows, cols / 16].
// The scale of each expert is not applied.
TensorView Nvfp4View(const Safetensor& codes, const Safetensor& scales);

// base + scale * left * right in float32. The sum over the rank is taken in order.
TensorView LowRankView(const TensorView& base, const TensorView& left, const TensorView& right,
                       float scale);
// base + scale * added in float32, for two vectors.
TensorView SumView(const TensorView& base, const TensorView& added, float scale);
// A matrix in float32 whose rows (axis 0) or columns (axis 1) are scaled to these Euclidean lengths.
// Its first read passes over the whole matrix.
TensorView RescaledView(const TensorView& base, size_t axis, const TensorView& lengths);
// A matrix in float32 that has rows[i] as its row places[i].
TensorView ReplacedRowsView(const TensorView& base, const std::vector<int32_t>& places,
                            const TensorView& rows);

// Blocks of tensor.format. `scales` is null, or NVFP4's tensor of one scale, or of one for each expert.
// REQUIRES: tensor.narrow is set, and its bytes are still the file's.
TensorView WidenedView(const GgufTensor& tensor, const GgufTensor* scales = nullptr);

}  // namespace kvasir

#endif  // KVASIR_HUB_TENSOR_DECODERS_H_
