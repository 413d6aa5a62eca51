// CpuRecurrent: computes the recurrent sublayers ("parts") of a model, which keep a state of fixed
// size in place of KV. model/recurrent_phases.h has their phases, which the GPU shares. Here each
// phase ends with a barrier, and the workers divide rows and states by columns.
//
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_RECURRENT_H_
#define KVASIR_MODEL_CPU_RECURRENT_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/recurrent_phases.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuRecurrent {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kNorm;  // Profiles count the part's norm here.

  // `parts` are all parts that this process runs. They, `staging`, `step` and `stream` must outlive
  // this object.
  CpuRecurrent(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& staging,
               CpuStep& step, CpuStream& stream);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Updates the sequences' states with the rows of `input`, and adds the part's result to the
  // residual stream. If the part is the last one with KV or a state, it may first drop the rows
  // without logits (CpuStep::drops_rows). `kind` is the operation of `part`, which has the weights.
  // `input` is the normalized residual stream (CpuStream::Normalize).
  template <Recurrent Kind>
  void Run(int worker, const Kind& kind, const BoundPart& part, const Activations& input);

 private:
  class Phases;  // One worker's Device for one part.
  struct Prepared {
    RecurrentLayout layout;
    std::vector<float> tap_weights;
  };

  const std::span<const BoundPart> parts_;
  CpuStep& step_;
  CpuStream& stream_;
  const StateStaging& staging_;
  const float norm_eps_;
  std::vector<Prepared> prepared_;  // [parts]
  uint32_t row_floats_ = 0;
  uint32_t max_width_ = 0;  // The widest result; 0 if the model has no recurrent parts.
  uint32_t max_key_dim_ = 0;
  float* rows_ = nullptr;           // [rows, RecurrentLayout::stride]
  float* results_ = nullptr;        // [rows, width]
  std::byte* results_q_ = nullptr;  // Its int8 form.
  std::vector<float*> strips_;      // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RECURRENT_H_
