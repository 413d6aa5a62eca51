// GpuFeedForward: launches the kernels of the FeedForward parts (model/layers/feed_forward.h), and
// the activations of other networks.
#ifndef KVASIR_MODEL_GPU_FEED_FORWARD_H_
#define KVASIR_MODEL_GPU_FEED_FORWARD_H_

#include <cstdint>
#include <string_view>

#include "model/config/model_config.h"
#include "model/gpu/step.h"
#include "model/weights.h"

namespace kvasir {

class GpuFeedForward {
 public:
  // The settings that it applies (support.h).
  static constexpr std::string_view kSettings[] = {"d_ffn", "activation", "fused_gate_up",
                                                   "without_gate"};

  // `step` must outlive it.
  explicit GpuFeedForward(const GpuStep& step);

  void Launch(GpuStream& stream, const FeedForward& network, const BoundPart& part) const;

  // For the products of a stack in the step's projected(), which has any gates before the ups.
  gpu::ActivateParams ParamsFor(const GpuWeights::Stack& gate_up, Activation activation) const;
  // Returns the activated rows, in the forms that `down` multiplies.
  gpu::Activations Activate(gpu::ActivateParams params, const GpuWeights::Stack& down,
                            uint32_t rows) const;

 private:
  const GpuStep& step_;
  gpu::Kernel<gpu::ActivateParams> activate_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_FEED_FORWARD_H_
