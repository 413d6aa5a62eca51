#include "model/gpu/units.h"

#include <type_traits>
#include <variant>

#include "gpu/matrices.h"
#include "model/scratch_layout.h"

namespace kvasir {

GpuUnits::GpuUnits(const GpuModel& model, std::span<const BoundPart> parts, GpuKvMemory& kv,
                   const StepLimits& limits)
    : step(model.config, model.weights, model.sent, limits, model.device),
      tables(kv, step),
      attention(parts, tables, step),
      recurrent(parts, kv, step),
      feed_forward(step),
      experts(model.weights, feed_forward, step),
      embedding(model.weights, feed_forward, step),
      head(model.weights, step) {}

GpuUnits::~GpuUnits() {
  if (scratch_.size() > 0) step.device().Synchronize();
}

size_t GpuUnits::LayOut(std::byte* base) {
  ScratchLayout layout(base, gpu::kAlignment);
  step.LayOut(layout);
  attention.LayOut(layout);
  recurrent.LayOut(layout);
  experts.LayOut(layout);
  embedding.LayOut(layout);
  head.LayOut(layout);
  return layout.used();
}

size_t GpuUnits::MeasureBytes(uint32_t positions) {
  tables.Reserve(positions);
  return LayOut(nullptr) + step.input().device_bytes() + attention.TableBytes(positions);
}

Status GpuUnits::Allocate(uint32_t positions) {
  KV_RETURN_IF_ERROR(step.device().CompileKernels());
  KV_ASSIGN_OR_RETURN(scratch_, step.device().Allocate(LayOut(nullptr)));
  LayOut(scratch_.data());
  tables.Reserve(positions);
  KV_RETURN_IF_ERROR(step.input().Allocate());
  KV_RETURN_IF_ERROR(
      attention.Allocate(positions + 1));  // A draft head turns by the next position.
  KV_RETURN_IF_ERROR(embedding.Allocate());
  return head.Allocate();
}

void GpuUnits::BeginStep(const Batch& batch, uint32_t rows, uint32_t logits_rows) {
  const std::span<gpu::StepRow> records = step.input().Begin(rows);
  step.Plan(batch, logits_rows);
  tables.Plan(batch, records);
  attention.Plan(batch, records);
  recurrent.Plan(batch);
  head.Plan(batch, logits_rows);
  step.input().Send();
  tables.Launch();
  embedding.Begin(batch, rows);
}

void GpuUnits::Launch(GpuStream& stream, const BoundPart& part) const {
  const auto launch = [&]<typename Kind>(const Kind& kind) {
    if constexpr (std::is_same_v<Kind, Attention>) attention.Launch(stream, kind, part);
    if constexpr (Recurrent<Kind>) recurrent.Launch(stream, kind, part);
    if constexpr (std::is_same_v<Kind, FeedForward>) feed_forward.Launch(stream, kind, part);
    if constexpr (std::is_same_v<Kind, Experts>) experts.Launch(stream, kind, part);
    if constexpr (std::is_same_v<Kind, LayerEmbedding>) embedding.Launch(stream, kind, part);
  };
  std::visit(launch, part.part.operation);  // CheckGpuSupport refuses all other kinds.
  stream.before = &part;
}

}  // namespace kvasir
