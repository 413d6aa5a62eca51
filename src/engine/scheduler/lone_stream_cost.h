// LoneStreamCost: predicts the step of a single stream with its guesses, from the last such steps.
//
// This time decides how many guesses are verified, and only the chosen numbers of rows are measured. So
// a time that is too high would never be corrected. Two rules prevent that:
//
// - If consecutive steps of one size become slower or faster, as with another context, all sizes follow.
// - An old time that lies above the trend of the smaller sizes falls toward it, until it is tried again.
//
// The predictions are therefore optimistic, and serve only speculative decoding.
// Deterministic: a function of what it was told. Thread: one at a time.
#ifndef KVASIR_ENGINE_SCHEDULER_LONE_STREAM_COST_H_
#define KVASIR_ENGINE_SCHEDULER_LONE_STREAM_COST_H_

#include <array>
#include <cstdint>

#include "base/clock.h"

namespace kvasir {

class LoneStreamCost {
 public:
  static constexpr uint32_t kMaxRows = 16;

  // Until a guess is measured, its row is taken to add `assumed_row_share` of a step without guesses.
  explicit LoneStreamCost(double assumed_row_share) : assumed_row_share_(assumed_row_share) {}

  // Ignores steps with guesses until is_measured(). REQUIRES: `rows` is from 1 to kMaxRows.
  void Observe(uint32_t rows, TimeUs elapsed_us);
  // Whether a step without guesses was observed.
  bool is_measured() const { return time_us_[1] > 0; }
  // In microseconds. REQUIRES: is_measured(); `rows` is from 1 to kMaxRows.
  double Predict(uint32_t rows) const;

 private:
  // The time on the line through one row and the next smaller size that was measured.
  double TrendAt(uint32_t rows) const;
  bool IsDoubted(uint32_t rows) const;

  double assumed_row_share_;
  std::array<double, kMaxRows + 1> time_us_{};        // By rows; 0: never measured.
  std::array<uint64_t, kMaxRows + 1> measured_at_{};  // By rows: step_count_ after its last step.
  uint64_t step_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_LONE_STREAM_COST_H_
