// CpuFeedForward: computes the FeedForward parts of a model (model/layers/feed_forward.h).
//
// Two phases: gate and up together with the activation, then down. Thread: as CpuStep.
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
  static constexpr StepPhase kNormPhase = StepPhase::kFfnNorm;

  // `step` and `stream` must outlive this object.
  CpuFeedForward(const ModelConfig& config, const Weights& weights, CpuStep& step,
                 CpuStream& stream);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Adds the part's result for `input` to the stream.
  void Run(int worker, const FeedForward& network, const BoundPart& part, const Activations& input);

 private:
  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t max_width_;
  const bool float_inputs_;           // Some matrix multiplies floats, or rotates them.
  float* activated_ = nullptr;        // [rows, width], if float_inputs_
  std::byte* activated_q_ = nullptr;  // Its int8 form.
  std::vector<CpuGateUp> own_;        // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_FEED_FORWARD_H_
