// Blend: a convolution whose input is added to its result (DepthMixer, RelativeShape).
// Thread: immutable; Apply counts as StateStaging::ConvolveRow.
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
  // Appends channels, which will be computed in runs of `run`. `by_channel` is [channels][taps].
  void Append(std::span<const float> by_channel, uint32_t taps, uint32_t run);

  // One run, from channel `first` on. `token_taps` has the newest first, or is empty.
  void Apply(const StateStaging& states, const BoundPart& part, const CpuStep::RowPlace& at,
             size_t first, std::span<const float> token_taps, std::span<float> out) const;

 private:
  std::vector<float> weights_;  // [runs][taps][run]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_BLEND_H_
