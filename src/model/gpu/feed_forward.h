// GpuFeedForward: launches the kernels of the FeedForward parts (model/layers/feed_forward.h).
#ifndef KVASIR_MODEL_GPU_FEED_FORWARD_H_
#define KVASIR_MODEL_GPU_FEED_FORWARD_H_

#include <cstdint>
#include <string_view>

#include "model/config/model_config.h"
#include "model/gpu/step.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class GpuFeedForward {
 public:
  // The settings that it applies (support.h).
  static constexpr std::string_view kSettings[] = {"d_ffn", "activation", "fused_gate_up"};

  struct Scratch {
    float* gate = nullptr;  // [rows, width]
    float* up = nullptr;
  };

  explicit GpuFeedForward(GpuStep& step) : step_(step) {}  // `step` must outlive it.
  static Scratch LayOut(const ModelConfig& config, const StepLimits& limits, ScratchLayout& layout);
  void set_scratch(const Scratch& scratch) { scratch_ = scratch; }

  // Adds the part's result for the step's activations to the stream.
  void Launch(uint32_t rows, const FeedForward& network, const BoundPart& part);

 private:
  GpuStep& step_;
  Scratch scratch_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_FEED_FORWARD_H_
