// Row operations: everything in a transformer layer that is neither a matrix product nor attention.
// A call computes one row, so the result of a row cannot depend on its batch. logits_row.h has the
// searches in logits.
//
// Numerics: every sum has a fixed order of 16 lanes, the exponential is our own (kernels/simd/vec16_math.inl), and
// square root and division are correctly rounded. So all instruction sets give the same bits, except
// for the payload of a NaN. -ffp-contract=off; fused multiply-adds are explicit. Shapes: rows are contiguous float32
// spans, unaligned, of any length >= 1 unless said otherwise. Thread: pure functions.
#ifndef KVASIR_KERNELS_ROWS_ROW_OPS_H_
#define KVASIR_KERNELS_ROWS_ROW_OPS_H_

#include <cstddef>
#include <cstdint>
#include <span>

namespace kvasir {

// out[c] = x[c] * weight[c] / sqrt(mean(x^2) + eps). out may be x itself; no other overlap.
// Relative error <= kRmsNormMaxRelError. Source: Zhang and Sennrich 2019, arXiv:1910.07467.
inline constexpr double kRmsNormMaxRelError = 1e-5;
void RmsNorm(std::span<const float> x, std::span<const float> weight, float eps,
             std::span<float> out);

// The same in place, with weights of 1.
void RmsNormUnweighted(std::span<float> x, float eps);

// x[c] *= 1 / (1 + e^-gate[c]). Absolute error <= 1e-6 * |x[c]|.
void SigmoidGate(std::span<float> x, std::span<const float> gate);

// Rotary position embedding of one head [n], or of the part of it that is rotated, in place, with the
// cosines and sines [n / 2] of its position. kInterleaved rotates pairs (2i, 2i+1) (llama files),
// kHalves (i, i + n/2) (NEOX). Source: Su et al. 2021, arXiv:2104.09864.
// 32 bits wide because it is passed on the stack: loading a word after storing only a byte of it is
// slow.
enum class RopePairing : uint32_t { kInterleaved, kHalves };
void Rope(std::span<float> head, std::span<const float> cosine, std::span<const float> sine,
          RopePairing pairing);

// base^(-2i / (2 * out.size())) for i in [0, out.size()): the angle that pair i turns by from one
// position to the next. Slow (extended precision): call it once for a model.
void RopeFrequencies(double base, std::span<double> out);

// Cosine and sine of angle_i = position * frequencies[i], times `magnitude`, correctly
// rounded except for near ties. Uses a reduction and polynomials of its own, because the C library's
// results differ between CPUs in the last bit and KV must not. REQUIRES: 0 <= angle_i < 2^24.
void RopeTable(uint32_t position, std::span<const double> frequencies, std::span<float> cosine,
               std::span<float> sine, double magnitude = 1.0);

// The activation of a feed-forward network:
//   kSilu, kGeluTanh  out = act(gate) * up, with SiLU or the tanh form of GELU
//   kClampedSilu      out = g * sigmoid(1.702 g) * (u + 1), where g is gate, at most 7, and u is up,
//                     within -7 to 7 (gpt-oss, arXiv:2508.10925)
//   kSquaredRelu      out = max(up, 0)^2; gate is not read
// out may be gate or up. Absolute error <= 1e-6 * (1 + |out|).
enum class Activation : uint8_t { kSilu, kGeluTanh, kClampedSilu, kSquaredRelu };
constexpr bool HasGate(Activation activation) { return activation != Activation::kSquaredRelu; }
void GatedActivation(Activation activation, std::span<const float> gate, std::span<const float> up,
                     std::span<float> out);
double ActivationReference(Activation activation, double gate, double up);

// x[c] *= factor;  x[c] += y[c];  x[c] += factor * y[c], rounded once.
void Scale(std::span<float> x, float factor);
void Add(std::span<float> x, std::span<const float> y);
void AddScaled(std::span<float> x, float factor, std::span<const float> y);

// The sum of x[c] * y[c]. REQUIRES: a multiple of 32 values.
float Dot(std::span<const float> x, std::span<const float> y);

// x[c] = cap * tanh(x[c] / cap): the results lie in (-cap, cap). Not exactly monotone: the
// result of a value may be two units in the last place below that of a smaller value. REQUIRES:
// cap > 0. Absolute error <= 1e-6 * cap; NaN stays NaN. Source: Gemma 2, arXiv:2408.00118.
void SoftCap(std::span<float> x, float cap);
double SoftCapReference(double x, double cap);

// IEEE half precision, round to nearest even.
uint16_t HalfFromFloat(float value);
float FloatFromHalf(uint16_t half);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_ROW_OPS_H_
