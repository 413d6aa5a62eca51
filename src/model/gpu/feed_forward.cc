#include "model/gpu/feed_forward.h"

namespace kvasir {

GpuFeedForward::GpuFeedForward(const GpuStep& step)
    : step_(step), activate_(step.device().Require<gpu::ActivateParams>("activate")) {}

void GpuFeedForward::Launch(GpuStream& stream, const FeedForward& network,
                            const BoundPart& part) const {
  const GpuWeights::Stack& gate_up = step_.Project(stream, part, FeedForward::kUp);
  const GpuWeights::Stack& down = step_.weights().stack(part.matrix(FeedForward::kDown));
  step_.Multiply(down, Activate(ParamsFor(gate_up, network.activation), down, stream.rows),
                 step_.result());
}

gpu::ActivateParams GpuFeedForward::ParamsFor(const GpuWeights::Stack& gate_up,
                                              Activation activation) const {
  gpu::ActivateParams params = {};
  params.gates = step_.projected();
  params.ups = params.gates + (HasGate(activation) ? gate_up.outputs / 2 : 0);
  params.gate_stride = params.up_stride = gate_up.outputs;
  params.activation = activation;
  return params;
}

gpu::Activations GpuFeedForward::Activate(gpu::ActivateParams params, const GpuWeights::Stack& down,
                                          uint32_t rows) const {
  params.to = step_.ActivationsFor(down, rows);
  const uint32_t warps = rows * gpu::DivideUp(down.columns(), gpu::kSpanColumns);
  step_.device().Launch(activate_,
                        {gpu::DivideUp(warps, gpu::kRowWarps), 1, gpu::kRowWarps, gpu::kRoomsBytes},
                        params);
  return params.to;
}

}  // namespace kvasir
