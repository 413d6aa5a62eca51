// Blend: a short causal convolution over the tokens, for each channel, with a skip connection:
//
//   out = (u + convolution(u)) / sqrt(1 + the number of taps)
//
// A tap is the weight of one of the last few inputs u. The divisor is the square root of the number
// of terms in the sum: u itself, and one for each tap.
//
// Relative attention (relative.h) applies it to keys and values, and a DepthMixer (depth_mixer.h)
// to the result of a sublayer ("part").
// Thread: after Append, any number of workers may call Apply. A barrier must separate it from
// writing the inputs u.
#ifndef KVASIR_MODEL_CPU_BLEND_H_
#define KVASIR_MODEL_CPU_BLEND_H_

#include <cstdint>
#include <span>
#include <vector>

#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"

namespace kvasir {

class Blend {
 public:
  // Appends the weights `by_channel` [channels][taps] of further channels, with the oldest input's
  // tap first. Apply computes a group of `group_width` channels at a time, such as one head.
  // REQUIRES: the channels are whole groups.
  void Append(std::span<const float> by_channel, uint32_t taps, uint32_t group_width);

  // Writes the group that begins with channel `first` to `out` [group_width], for the token `at`.
  // `states` has the inputs u of `part`. `token_taps` are further taps that depend on the token and
  // are the same for all channels, the newest input's first. They are empty, or as many as the
  // other taps.
  void Apply(const StateStaging& states, const BoundPart& part, const CpuStep::RowPlace& at,
             size_t first, std::span<const float> token_taps, std::span<float> out) const;

 private:
  // [groups][taps][group_width] The skip connection is a 1 that is added to the newest input's tap.
  std::vector<float> weights_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_BLEND_H_
