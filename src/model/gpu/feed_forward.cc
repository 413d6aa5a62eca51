#include "model/gpu/feed_forward.h"

namespace kvasir {

GpuFeedForward::Scratch GpuFeedForward::LayOut(const ModelConfig& config, const StepLimits& limits,
                                               ScratchLayout& layout) {
  const size_t floats = size_t{limits.max_rows} * config.Largest<FeedForward>(&FeedForward::width);
  return {.gate = layout.Take<float>(floats), .up = layout.Take<float>(floats)};
}

void GpuFeedForward::Launch(uint32_t rows, const FeedForward& network, const BoundPart& part) {
  const GpuStep::Product gate_up[] = {
      {&part.matrix(FeedForward::kGate), scratch_.gate, network.width},
      {&part.matrix(FeedForward::kUp), scratch_.up, network.width}};
  step_.Multiply(rows, /*add=*/false, gate_up);
  gpu::ActivateParams activate = {};
  activate.gate = scratch_.gate;
  activate.up = scratch_.up;
  activate.records = step_.scratch().records;
  activate.values = step_.scratch().floats;
  activate.width = network.width;
  activate.is_gelu = network.activation == Activation::kGeluTanh ? 1 : 0;
  const uint32_t blocks = gpu::DivideUp(network.width / kActivationBlock, gpu::kRowWarps);
  step_.device().Launch(gpu::KernelId::activate, rows, blocks, activate);
  step_.AddProduct(rows, part.matrix(FeedForward::kDown));
}

}  // namespace kvasir
