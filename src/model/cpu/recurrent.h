// CpuRecurrent: computes the recurrent sublayers ("parts") of a model, which keep a state of fixed
// size in place of KV. delta_rule.h, mamba2.h and short_convolution.h in model/layers have the
// formulas.
//
// A part runs in five phases, with a barrier after each:
//   1. The input projections.
//   2. The causal convolution of each row (token).
//   3. The scan, which updates the state token by token. Workers divide the state by columns.
//   4. Each row's norm and gate.
//   5. The output projection.
// A short convolution has no scan, but applies its first gate in a phase before the convolution.
//
// Thread: all workers call Run together (CpuStep).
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
  static constexpr StepPhase kNormPhase = StepPhase::kNorm;  // Profiles count the part's norm here.

  // `parts` are all parts that this process runs. `staging`, `step` and `stream` must outlive this
  // object.
  CpuRecurrent(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& staging,
               CpuStep& step, CpuStream& stream);
  // Takes the buffers, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);

  // Updates the sequences' states with the rows of `input`, and adds the part's result to the
  // residual stream. If the part is the last one with KV or a state, it may first drop the rows
  // without logits (CpuStep::drops_rows). The second argument is the operation of `part`, which has
  // the weights. `input` is the normalized residual stream (CpuStream::Normalize).
  void Run(int worker, const DeltaRule& rule, const BoundPart& part, const Activations& input);
  void Run(int worker, const Mamba2& mamba, const BoundPart& part, const Activations& input);
  void Run(int worker, const ShortConvolution& convolution, const BoundPart& part,
           const Activations& input);

 private:
  // A row's intermediate values in the current part. StateStaging has those that outlive the step.
  struct Row {
    std::span<float> convolved;  // [channels] The output of the convolution.
    std::span<float> gates;      // [width]
    std::span<float> strengths;  // [heads] How strongly the token writes: the delta rule's beta.
    std::span<float> steps;      // [heads] The time steps (dt), from which the decays follow.
    std::span<float> grouped;    // [2 * heads] Strengths and steps, if one matrix computes both.
    std::span<float> result;     // [width], in results_.
  };

  Row RowAt(const StateShape& shape, uint32_t row) const;
  void PrepareDeltaRow(const DeltaRule& rule, const BoundPart& part, uint32_t row,
                       Slice slice) const;
  void PrepareMambaRow(const Mamba2& mamba, const BoundPart& part, uint32_t row, Slice slice) const;
  const StateStaging::Place& PlaceOf(const BoundPart& part) const { return staging_.PlaceOf(part); }

  // Phase 3.
  void ScanAll(int worker, const BoundPart& part, const StateStaging::ScanRows& rows);
  // Phases 4 and 5. finish(row, columns) applies the norm and the gate to some columns of a row's
  // result, which are whole groups of `group_width`. `output` is the role of the output matrix.
  template <typename Finish>
  void FinishAndAdd(int worker, const BoundPart& part, uint32_t output, uint32_t group_width,
                    Finish finish);

  CpuStep& step_;
  CpuStream& stream_;
  StateStaging& staging_;
  const float norm_eps_;
  uint32_t row_floats_ = 0;
  uint32_t max_width_ = 0;    // The widest result; 0 if the model has no recurrent parts.
  float* rows_ = nullptr;     // [rows, row_floats_] The values of each Row, except its result.
  float* results_ = nullptr;  // [rows, width]
  std::byte* results_q_ = nullptr;  // Its int8 form.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RECURRENT_H_
