#include "model/cpu/blend.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "kernels/recurrent/recurrent.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

void Blend::Append(std::span<const float> by_channel, uint32_t taps, uint32_t group_width) {
  for (size_t first = 0; first * taps < by_channel.size(); first += group_width) {
    for (uint32_t tap = 0; tap < taps; ++tap) {
      const float itself = tap + 1 == taps ? 1.0f : 0.0f;
      for (size_t c = first; c < first + group_width; ++c)
        weights_.push_back(by_channel[c * taps + tap] + itself);
    }
  }
}

void Blend::Apply(const StateStaging& states, const BoundPart& part, const CpuStep::RowPlace& at,
                  size_t first, std::span<const float> token_taps, std::span<float> out) const {
  const StateSite& place = states.SiteOf(part);
  const uint32_t taps = place.shape.taps;
  const uint32_t seen = std::min(taps, at.position + 1);
  std::array<const float*, kMaxTaps> inputs{};
  for (uint32_t back = 0; back < seen; ++back) {
    inputs[taps - 1 - back] = StateStaging::InputAt(place, at.sequence, at.position - back) + first;
  }
  Convolve(std::span(inputs).first(taps),
           std::span(weights_).subspan(first * taps, out.size() * taps), {}, /*silu=*/false, out);
  for (uint32_t back = 0; back < seen && !token_taps.empty(); ++back) {
    AddScaled(out, token_taps[back], {inputs[taps - 1 - back], out.size()});
  }
  Scale(out, 1.0f / std::sqrt(static_cast<float>(1 + taps + token_taps.size())));
}

}  // namespace kvasir
