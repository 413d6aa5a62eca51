// The row operations that only encoders need. The contract is that of row_ops.h.
#ifndef KVASIR_KERNELS_ROWS_ENCODER_OPS_H_
#define KVASIR_KERNELS_ROWS_ENCODER_OPS_H_

#include <cstdint>
#include <span>

namespace kvasir {

// out[c] = (x[c] - mean) * weight[c] / sqrt(variance + eps). out may be x itself.
// Source: Ba et al. 2016, arXiv:1607.06450.
void LayerNorm(std::span<const float> x, std::span<const float> weight, float eps,
               std::span<float> out);

// x[c] = function(x[c]). kGelu is the exact form. Absolute error <= 1e-6 * (1 + |x|).
enum class EncoderActivation : uint8_t { kGeluTanh, kGelu, kSilu, kTanh, kRelu };
void Activate(EncoderActivation function, std::span<float> x);

// x[c] *= y[c].
void Multiply(std::span<float> x, std::span<const float> y);

// out[c] = x[c], but within [low, high]. NaN stays NaN. out may be x itself.
void Clamp(std::span<const float> x, float low, float high, std::span<float> out);

// Bidirectional attention of one head, for up to kTextTileRows neighbouring tokens of one text. A
// token's result does not depend on the others in the tile, nor on keys whose bias is -infinity.
inline constexpr uint32_t kTextTileRows = 16;
inline constexpr uint32_t kMaxTextHeadDim = 256;
struct TextTile {
  const float* q;  // [count][dim]
  const float* k;  // [position in the text][dim], as is v.
  const float* v;
  size_t count, dim;
  size_t key_begin, key_end;
  // Null, or bias[row + key_begin - key] is added to q . k / sqrt(dim). It is read for all 16 rows.
  const float* bias;
  float* out;  // [count][out_stride]
  size_t out_stride;
};
void AttendInText(const TextTile& tile);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_ENCODER_OPS_H_
