// The row operations that only the encoders of images need. The contract is that of row_ops.h.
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
enum class EncoderActivation : uint8_t { kGeluTanh, kGelu, kSilu };
void Activate(EncoderActivation function, std::span<float> x);

// x[c] *= y[c].
void Multiply(std::span<float> x, std::span<const float> y);

// out[c] = x[c], but within [low, high]. NaN stays NaN. out may be x itself.
void Clamp(std::span<const float> x, float low, float high, std::span<float> out);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_ENCODER_OPS_H_
