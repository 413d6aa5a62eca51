#include "model/gpu/units.h"

#include <algorithm>

#include "gpu/matrices.h"
#include "model/scratch_layout.h"

namespace kvasir {

GpuUnits::GpuUnits(const ModelConfig& config, const Weights& weights, const GpuWeights& sent,
                   const KvLayout& layout, uint32_t max_sequences, const StepLimits& limits,
                   gpu::Device& device)
    : step(config, weights, sent, limits, device),
      kv(layout, max_sequences, step),
      attention(kv, step),
      feed_forward(step),
      head(weights, step) {}

GpuUnits::~GpuUnits() {
  step.device().WaitForCopiesAside();
  step.device().Synchronize();
}

size_t GpuUnits::LayOut(std::byte* base) {
  ScratchLayout layout(base, gpu::kAlignment);
  step.LayOut(layout);
  attention.LayOut(layout);
  head.LayOut(layout);
  return layout.used();
}

size_t GpuUnits::MeasureBytes() {
  return LayOut(nullptr) + step.input().bytes() + kv.staged_bytes() +
         attention.TableBytes(step.config().context_length);
}

Status GpuUnits::Allocate(std::span<const uint32_t> block_counts) {
  KV_RETURN_IF_ERROR(step.device().CompileKernels());
  KV_RETURN_IF_ERROR(kv.Allocate(block_counts));
  KV_ASSIGN_OR_RETURN(scratch_, step.device().Allocate(LayOut(nullptr)));
  LayOut(scratch_.data());
  KV_RETURN_IF_ERROR(step.input().Allocate());
  // The first group has no window, so it holds a whole sequence.
  const uint64_t held_tokens = uint64_t{block_counts[0]} * kv.layout().block_tokens;
  KV_RETURN_IF_ERROR(attention.Allocate(
      static_cast<uint32_t>(std::min<uint64_t>(held_tokens, step.config().context_length))));
  return head.Allocate();
}

void GpuUnits::BeginStep(const Batch& batch, uint32_t rows, uint32_t logits_rows) {
  const std::span<gpu::StepRow> records = step.input().Begin(rows);
  kv.BeginStep(batch, records);
  attention.Plan(batch, records);
  head.Plan(batch, logits_rows);
  step.input().Send();
}

}  // namespace kvasir
