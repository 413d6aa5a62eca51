// BestLogits: the largest logits of a row, and what a sampler must know about the others.
//
// A whole row takes up to a megabyte, and a GPU computes tens of thousands of rows a second. So it
// sends only this, which decides most tokens (engine/sampling/draw.h).
#ifndef KVASIR_KERNELS_ROWS_BEST_LOGITS_H_
#define KVASIR_KERNELS_ROWS_BEST_LOGITS_H_

#include <cstdint>
#include <span>

namespace kvasir {

inline constexpr uint32_t kMaxBestLogits = 128;

// What the reader of a row asks for.
struct BestWish {
  uint32_t count = 0;     // At most so many logits, up to kMaxBestLogits. 0: the whole row.
  float temperature = 0;  // For BestLogits::mass; 0: it is not needed.
};

// A view that owns nothing. It has at least one value, and all are finite.
struct BestLogits {
  // No device's `mass` differs by a larger share from the sum that a sampler computes from the whole row.
  static constexpr double kMassError = 3e-5;

  std::span<const uint32_t> ids;  // Ascending.
  std::span<const float> values;  // Every other logit is less than all of these, or NaN.
  float mass = 0;  // The sum of e^((logit - largest) / temperature) over the whole row.
  // As in LogitsRow, of the whole row. Empty unless log-probabilities were asked for.
  std::span<const float> maxima = {}, sums = {};
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_BEST_LOGITS_H_
