// CpuHead: the model's output head, which is the last norm and the projection to the vocabulary.
//
// It computes the logits of the rows (tokens) that need them, and keeps them until the next step. A
// sequence may ask for hidden states instead (BatchSequence::hidden_only), which are the output of
// the norm. Its rows are then not projected.
// Thread: all workers call Run and ReportOtherRows together (CpuStep).
#ifndef KVASIR_MODEL_CPU_HEAD_H_
#define KVASIR_MODEL_CPU_HEAD_H_

#include <cstdint>
#include <span>
#include <vector>

#include "kernels/rows/logits_row.h"
#include "model/config/model_config.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuHead {
 public:
  // All references must outlive this object.
  CpuHead(const ModelConfig& config, const Weights& weights, CpuStep& step, CpuStream& stream);
  // Takes the buffers, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);

  // One thread calls this in each step, after CpuStep::Begin and before the workers start.
  void Plan();
  // Computes the results that the accessors below return. `last` is the model's last sublayer,
  // whose result may still have to be added to the residual stream. It is null if the stream
  // includes that result already.
  void Run(int worker, const BoundPart* last);
  // If ReportsOtherRows (model/runner.h), pass `keeps_rows` to CpuStep::Begin, and let every worker
  // call this before Run. It writes those hidden states; `last` is the model's last sublayer.
  void ReportOtherRows(int worker, const BoundPart& last);

  // The results, as ModelRunner describes them. `row` counts only the rows that need logits.
  // `hidden` REQUIRES that the row's sequence is hidden_only, and the other two that it is not.
  std::span<const float> logits(uint32_t row) const;
  LogitsRow logits_row(uint32_t row) const;
  std::span<const float> hidden(uint32_t row) const;

 private:
  static constexpr uint32_t kHiddenOnly = UINT32_MAX;

  uint32_t projected_rows() const { return static_cast<uint32_t>(sums_wanted_.size()); }
  uint32_t SlotOf(uint32_t row) const;
  // Copies a row's hidden state to its sequence's hidden_out, if that has a place for it.
  void Report(uint32_t row, std::span<const float> hidden) const;
  void ProjectAll(int worker, const Activations& input);
  void ProjectBlocks(int worker, const Activations& input, uint32_t begin, uint32_t end);

  const ModelConfig& config_;
  const Weights& weights_;
  CpuStep& step_;
  CpuStream& stream_;
  // [logits rows] Each row's index among the projected rows, or kHiddenOnly if it is not projected.
  std::vector<uint32_t> slots_;
  std::vector<uint8_t> sums_wanted_;  // [projected rows] The sequence's wants_log_sums.
  float* logits_ = nullptr;           // [projected rows, vocab]
  // Both are [projected rows, LogitsBlocks(vocab)], and summarize each block of logits for the
  // sampler (LogitsRow). The sums of exponentials are computed only for rows with sums_wanted_.
  float* maxima_ = nullptr;
  float* sums_ = nullptr;
  float* hidden_ = nullptr;  // [logits rows, d_model], only of rows with kHiddenOnly
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_HEAD_H_
