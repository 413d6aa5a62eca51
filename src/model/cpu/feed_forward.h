// CpuFeedForward: computes the dense feed-forward sublayers ("parts") of a model.
// model/layers/feed_forward.h has the formulas.
//
// A part runs in two phases, with a barrier after each: the gate and up projections together with
// the activation, and then the down projection.
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_FEED_FORWARD_H_
#define KVASIR_MODEL_CPU_FEED_FORWARD_H_

#include <cstddef>
#include <cstdint>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/gate_up.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuFeedForward {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kFfnNorm;  // Profiles count the norm here.

  // `step` and `stream` must outlive this object.
  CpuFeedForward(const ModelConfig& config, const Weights& weights, CpuStep& step,
                 CpuStream& stream);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Adds the part's result for `input` to the residual stream. `network` is the operation of
  // `part`, which has the weights. `input` is the normalized residual stream
  // (CpuStream::Normalize).
  void Run(int worker, const FeedForward& network, const BoundPart& part, const Activations& input);

 private:
  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t max_width_;
  const bool float_inputs_;     // Some matrix needs its input as floats, not only as int8.
  float* activated_ = nullptr;  // [rows, width] The down projection's input, if float_inputs_.
  std::byte* activated_q_ = nullptr;  // Its int8 form.
  std::vector<CpuGateUp> own_;        // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_FEED_FORWARD_H_
