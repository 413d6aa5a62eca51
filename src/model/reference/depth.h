// The steps of DepthMixer and of relative attention in the reference forward pass: in double, for a
// whole text at once. Thread: pure functions.
#ifndef KVASIR_MODEL_REFERENCE_DEPTH_H_
#define KVASIR_MODEL_REFERENCE_DEPTH_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "model/reference/recurrent.h"

namespace kvasir {

// `taps` is [channels][count], the oldest first. `token_taps` is [tokens][heads * count], the newest
// first, or empty.
ReferenceRows ReferenceBlend(const ReferenceRows& rows, std::span<const float> taps,
                             const ReferenceRows& token_taps = {});

// Multiplies the columns by `scales`, unless that is empty, and shortens each head to `limit`.
ReferenceRows ReferenceClip(ReferenceRows rows, std::span<const float> scales, size_t dim,
                            double limit);

// The softmax mixture of the `chosen` ones among the normalized sums.
ReferenceRows ReferenceMixture(std::span<const ReferenceRows> normed,
                               std::span<const uint32_t> chosen, std::span<const float> query);

}  // namespace kvasir

#endif  // KVASIR_MODEL_REFERENCE_DEPTH_H_
