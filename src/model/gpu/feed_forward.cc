#include "model/gpu/feed_forward.h"

namespace kvasir {

void GpuFeedForward::Launch(GpuStream& stream, const FeedForward& network,
                            const BoundPart& part) const {
  step_.Project(stream, part, part.matrix(FeedForward::kGate));
  const uint32_t rows = stream.rows;
  const GpuWeights::Stack& down = step_.weights().stack(part.matrix(FeedForward::kDown));
  const gpu::Activations activated = step_.ActivationsFor(down, rows);
  const uint32_t warps = rows * gpu::DivideUp(network.width, gpu::kSpanColumns);
  step_.device().Launch(activate_,
                        {gpu::DivideUp(warps, gpu::kRowWarps), 1, gpu::kRowWarps, gpu::kRoomsBytes},
                        {step_.projected(), activated, network.activation});
  step_.MultiplyResult(down, activated);
}

}  // namespace kvasir
