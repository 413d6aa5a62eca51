// CpuHead: the last norm and the product that gives the logits, which it keeps until the next step.
//
// Thread: as CpuStep.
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
  void LayOut(ScratchLayout& scratch);

  // One thread calls Plan before the workers start. `last` is the model's last part, or null
  // if x includes its result already.
  void Plan();
  void Run(int worker, const BoundPart* last);
  // Whether a row without logits has a place in BatchSequence::hidden_out. If so, the step must keep
  // all rows, and every worker calls ReportOtherRows before Run.
  bool ReportsOtherRows(const Batch& batch) const;
  void ReportOtherRows(int worker, const BoundPart& last);

  // As in ModelRunner.
  std::span<const float> logits(uint32_t row) const;
  LogitsRow logits_row(uint32_t row) const;
  std::span<const float> hidden(uint32_t row) const;

 private:
  static constexpr uint32_t kHiddenOnly = UINT32_MAX;

  uint32_t projected_rows() const { return static_cast<uint32_t>(sums_wanted_.size()); }
  uint32_t SlotOf(uint32_t row) const;
  void Report(uint32_t row, std::span<const float> hidden) const;
  void ProjectAll(int worker, const Activations& input);
  void ProjectBlocks(int worker, const Activations& input, uint32_t begin, uint32_t end);

  const ModelConfig& config_;
  const Weights& weights_;
  CpuStep& step_;
  CpuStream& stream_;
  // [logits rows] The place among the projected rows, or kHiddenOnly.
  std::vector<uint32_t> slots_;
  std::vector<uint8_t> sums_wanted_;  // [projected rows] The sequence's wants_log_sums.
  float* logits_ = nullptr;           // [projected rows, vocab]
  float* maxima_ = nullptr;           // [projected rows, LogitsBlocks(vocab)]
  float* sums_ = nullptr;             // likewise; only of rows with sums_wanted_
  float* hidden_ = nullptr;           // [logits rows, d_model], only of rows with kHiddenOnly
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_HEAD_H_
