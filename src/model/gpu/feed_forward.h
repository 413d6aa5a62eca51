// GpuFeedForward: launches the kernels of the FeedForward parts (model/layers/feed_forward.h).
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
  static constexpr std::string_view kSettings[] = {"d_ffn", "activation", "fused_gate_up"};

  // `step` must outlive it.
  explicit GpuFeedForward(const GpuStep& step)
      : step_(step), activate_(step.device().Require<gpu::ActivateParams>("activate")) {}

  void Launch(GpuStream& stream, const FeedForward& network, const BoundPart& part) const;

 private:
  const GpuStep& step_;
  const gpu::Kernel<gpu::ActivateParams> activate_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_FEED_FORWARD_H_
