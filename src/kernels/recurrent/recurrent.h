// Kernels of recurrent layers: a convolution over the last tokens, and a matrix S for each head that
// every token changes and reads:
//
//   S = decay * S + outer(key, update);  out = query S
//
// Numerics: tokens are computed one after the other, also in prompts, because the chunked form of
// the papers rounds differently wherever a chunk begins. The columns of S are independent, and each
// is one lane whose sums run over the rows in order. So the bits depend neither on the number of
// tokens in a call, nor on the strips, nor on the instruction set. Subnormal numbers follow IEEE 754
// everywhere. They are slow, so tiny decays and tiny cells become zero by rules that are part of
// the result (Decays, SettleStrip). Thread: pure functions.
// Source: Yang et al. 2024, arXiv:2412.06464; Dao and Gu 2024, arXiv:2405.21060.
#ifndef KVASIR_KERNELS_RECURRENT_RECURRENT_H_
#define KVASIR_KERNELS_RECURRENT_RECURRENT_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/recurrent/strip.h"

namespace kvasir {

// out[c] = bias[c] + sum over t of weights[t][c] * inputs[t][c], and then SiLU if `silu`. A null
// input stands for a token before the text. `bias` may be empty.
// REQUIRES: out.size() is a multiple of 16, and weights has that many for each input.
void Convolve(std::span<const float* const> inputs, std::span<const float> weights,
              std::span<const float> bias, bool silu, std::span<float> out);

// x[c] *= y[c].
void MultiplyBy(std::span<float> x, std::span<const float> y);

// x[c] *= length / sqrt(sum(x^2) + eps). REQUIRES: x.size() is a multiple of 16.
void ScaleToLength(std::span<float> x, float length, float eps);

// For each head: step = softplus(step + bias), and decay = e^(rate * step), or 0 below e^-40.
void Decays(std::span<float> steps, std::span<const float> bias, std::span<const float> rates,
            std::span<float> decays);

// x[c] = 1 / (1 + e^-x[c]).
void Strengths(std::span<float> x);

// Sets the strip to `from` (null: zeros) after `tokens` tokens whose updates are known. The bits
// are those that AdvanceStrip has made.
void ReplayStrip(const float* from, const StripUpdates& updates, uint32_t tokens,
                 const StateStrip& strip);

// Computes `tokens` tokens: writes their updates, changes the strip, and writes the [cols] results
// of token t to out + t * out_stride.
void AdvanceStrip(UpdateRule rule, const StateStrip& strip, const StripUpdates& updates,
                  const StripInputs& inputs, uint32_t tokens, float* out, size_t out_stride);

// Sets cells below 2^-64 in magnitude to zero. Without this, a cell that only decays would end as
// the smallest subnormal number and stay there.
void SettleStrip(const StateStrip& strip);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_RECURRENT_RECURRENT_H_
