// CpuRecurrent: computes the recurrent parts of a model (model/layers/delta_rule.h, mamba2.h and
// short_convolution.h) and keeps their states.
//
// Five phases: the input products; the convolution of each row; the scan, in which each strip of a
// state goes through the rows of its sequence; each row's norm and gate; the output product. A short
// convolution has no scan, but applies its first gate in a phase of its own. Thread: as CpuStep.
#ifndef KVASIR_MODEL_CPU_RECURRENT_H_
#define KVASIR_MODEL_CPU_RECURRENT_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuRecurrent {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kNorm;

  // `staging`, `step` and `stream` must outlive this object.
  CpuRecurrent(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& staging,
               CpuStep& step, CpuStream& stream);
  void LayOut(ScratchLayout& scratch);

  // Takes the part's states through the rows of `input`, and adds its result to the stream. The last
  // part that keeps something may drop rows from the step before it adds (CpuStep::drops_rows).
  void Run(int worker, const DeltaRule& rule, const BoundPart& part, const Activations& input);
  void Run(int worker, const Mamba2& mamba, const BoundPart& part, const Activations& input);
  void Run(int worker, const ShortConvolution& convolution, const BoundPart& part,
           const Activations& input);

 private:
  // What a row needs beside its record, for the current part only.
  struct Row {
    std::span<float> convolved;  // [channels]
    std::span<float> gates;      // [width]
    std::span<float> strengths;  // [heads]
    std::span<float> steps;      // [heads]
    std::span<float> grouped;    // [2 * heads] DeltaRule::kStrengthAndStep
    std::span<float> result;     // [width], in results_.
  };

  Row RowAt(const StateShape& shape, uint32_t row) const;
  void PrepareDeltaRow(const DeltaRule& rule, const BoundPart& part, uint32_t row,
                       Slice slice) const;
  void PrepareMambaRow(const Mamba2& mamba, const BoundPart& part, uint32_t row, Slice slice) const;
  const StateStaging::Place& PlaceOf(const BoundPart& part) const { return staging_.PlaceOf(part); }

  // The phases that the kinds have in common. `finish(row, columns)` turns some of a row's result into
  // the input of the matrix `output`. The columns are whole groups of `group_width`.
  void ScanAll(int worker, const BoundPart& part, const StateStaging::ScanRows& rows);
  template <typename Finish>
  void FinishAndAdd(int worker, const BoundPart& part, uint32_t output, uint32_t group_width,
                    Finish finish);

  CpuStep& step_;
  CpuStream& stream_;
  StateStaging& staging_;
  const float norm_eps_;
  uint32_t row_floats_ = 0;
  uint32_t max_width_ = 0;
  float* rows_ = nullptr;           // [rows, row_floats_]
  float* results_ = nullptr;        // [rows, width]
  std::byte* results_q_ = nullptr;  // Its int8 form.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RECURRENT_H_
