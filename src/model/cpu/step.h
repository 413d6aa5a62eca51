// CpuStep: the rows of the step that is being computed, and the phases in which workers share it.
//
// The units of the CPU's forward pass (stream.h, attention.h, feed_forward.h, head.h) all work on
// one CpuStep. Thread: one thread calls Begin and End. Between them every active worker calls the
// methods that take its number, all in the same order.
#ifndef KVASIR_MODEL_CPU_STEP_H_
#define KVASIR_MODEL_CPU_STEP_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/worker_team.h"
#include "kernels/matmul/matmul.h"
#include "model/batch.h"
#include "model/image_rows.h"
#include "model/runner.h"
#include "model/step_counters.h"

namespace kvasir {

inline float* RowOf(float* base, uint32_t row, uint32_t width) {
  return base + static_cast<size_t>(row) * width;
}

class CpuStep {
 public:
  struct RowPlace {
    uint32_t sequence;
    uint32_t position;
    bool needs_logits;
    uint32_t batch_row;  // The row's number before KeepLogitsRows.
  };
  struct Product {
    const PackedMatrix* matrix;
    float* out;
    uint32_t out_stride;
    Store store = Store::kAssign;
    std::span<const float> bias = {};  // [matrix->rows] Added to each row of `out`; empty: none.
  };

  // Up to this many rows every worker normalizes and quantizes all of them itself, which costs less
  // than a barrier. Measured on two cores.
  static constexpr uint32_t kRedundantRows = 8;

  CpuStep(const StepLimits& limits, WorkerTeam& team);

  // `batch` must stay until End, which returns what the step has counted.
  // With `keeps_rows`, rows without logits pass all layers too.
  void Begin(const Batch& batch, bool keeps_rows);
  StepCounters End();
  StepCounters Counted() const;  // So far. REQUIRES: no worker is computing.
  // From now on every step adds its times to `profile`; null (as at first) ends that.
  void set_profile(StepProfile* profile) { profile_ = profile; }

  const StepLimits& limits() const { return limits_; }
  WorkerTeam& team() const { return team_; }
  uint32_t worker_count() const { return static_cast<uint32_t>(team_.worker_count()); }
  const Batch& batch() const { return *batch_; }
  uint32_t rows() const { return rows_; }
  const RowPlace& place(uint32_t row) const { return places_[row]; }
  const BatchSequence& sequence(uint32_t row) const {
    return batch_->sequences[places_[row].sequence];
  }
  TokenId token(uint32_t row) const {
    return sequence(row).tokens[places_[row].position - sequence(row).start];
  }
  // The vectors that an image has for this row; empty for text.
  std::span<const float> image_row(uint32_t row) const {
    return ImageRowAt(sequence(row).images, places_[row].position);
  }
  // The most floats that image_row has for any row.
  size_t image_row_floats() const { return image_row_floats_; }
  // The rows that need logits, in order.
  std::span<const uint32_t> logits_sources() const { return {sources_.data(), logits_rows_}; }
  uint32_t logits_rows() const { return logits_rows_; }
  // The step began with at most kRedundantRows rows.
  bool redundant() const { return redundant_; }
  // Rows without logits end once the last part that keeps something has stored it.
  bool drops_rows() const { return drops_rows_; }
  // Makes the rows that need logits the only ones, after MoveLogitsRows for every buffer that is
  // still needed. One worker calls both while the others wait.
  void MoveLogitsRows(float* values, uint32_t width) const;
  void KeepLogitsRows();

  MovedBytes& moved(int worker) { return moved_[static_cast<size_t>(worker)]; }

  // Claims units until none is left, then ends the phase.
  template <typename Body>
  void Share(int worker, StepPhase phase, uint32_t units, uint32_t grain, Body&& body) {
    team_.Claim(units, grain, body);
    EndPhase(worker, phase);
  }
  // Claims are even shares of neighbours, since rows of one tile of activations lie in common cache
  // lines.
  template <typename Body>
  void ShareRows(int worker, StepPhase phase, uint32_t rows, Body&& body) {
    Share(worker, phase, rows, std::clamp(rows / (worker_count() * 2), 1u, 16u), body);
  }
  // A phase of products with the same input.
  void Multiply(int worker, StepPhase phase, const Activations& input,
                std::span<const Product> products);

  // Ends the worker's work of a phase, without or with a barrier.
  void EndWork(int worker, StepPhase phase) {
    if (worker == 0 && profile_ != nullptr) Mark(phase, /*waited=*/false);
  }
  void EndPhase(int worker, StepPhase phase) {
    EndWork(worker, phase);
    team_.Barrier();
    if (worker == 0 && profile_ != nullptr) Mark(phase, /*waited=*/true);
  }

 private:
  // Panels [begin, end) of the products side by side, one row block.
  void MultiplyPanels(int worker, const Activations& input, std::span<const Product> products,
                      uint32_t row_block, uint32_t begin, uint32_t end);
  void Mark(StepPhase phase, bool waited);

  const StepLimits limits_;
  WorkerTeam& team_;
  const Batch* batch_ = nullptr;
  uint32_t rows_ = 0;
  uint32_t logits_rows_ = 0;
  size_t image_row_floats_ = 0;
  bool redundant_ = false;
  bool drops_rows_ = false;
  std::vector<RowPlace> places_;   // [max_rows]
  std::vector<uint32_t> sources_;  // [max_logits_rows]
  std::vector<MovedBytes> moved_;  // [workers]
  uint32_t barriers_before_ = 0;
  StepProfile* profile_ = nullptr;
  uint64_t last_mark_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STEP_H_
