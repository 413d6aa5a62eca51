#include "model/gpu/step.h"

#include <variant>

namespace kvasir {

GpuStep::GpuStep(const ModelConfig& config, const Weights& weights, const GpuWeights& sent,
                 const StepLimits& limits, gpu::Device& device)
    : config_(config),
      sent_(sent),
      limits_(limits),
      adds_plainly_(AllPartsAddPlainly(config)),
      device_(device),
      input_(device),
      counts_(input_.Reserve<uint32_t>(3)),
      sources_(input_.Reserve<uint32_t>(limits.max_logits_rows)),
      normalize_(device.Require<gpu::NormalizeParams>("normalize")) {
  input_.ReserveForLists<gpu::StepRow>(limits.max_rows);
  const std::vector<HostStack> stacks = MultipliedStacks(config, weights);
  for (const HostStack& stack : stacks) {
    for (const PackedMatrix& matrix : stack.of(0)) {
      products_.try_emplace(matrix.format, device, matrix.format, limits.max_rows);
      ReserveActivations(matrix.format, limits.max_rows, matrix.cols);
    }
    if (&stack != &stacks.back())
      ReserveProjected(size_t{limits.max_rows} * stack.outputs());  // Not the head.
  }
}

void GpuStep::ReserveActivations(WeightFormat format, uint32_t rows, uint32_t columns) {
  const gpu::RowTileBytes needed = gpu::RowTileBytesOf(format, rows, columns);
  gpu::RowTileBytes& most = activation_bytes_[InputFormOf(format)];
  most = {std::max(most.codes, needed.codes), std::max(most.scales, needed.scales)};
}

void GpuStep::LayOut(ScratchLayout& layout) {
  const size_t floats = size_t{limits_.max_rows} * config_.d_model;
  x_ = layout.Take<float>(floats);
  narrow_x_ = layout.Take<float>(size_t{limits_.max_logits_rows} * config_.d_model);
  result_ = layout.Take<float>(floats);
  projected_ = layout.Take<float>(std::max(projected_floats_, floats));
  for (const auto& [form, bytes] : activation_bytes_) {
    gpu::TilesFor(form, activations_) = {layout.Take<uint8_t>(bytes.codes + gpu::kSlackBytes),
                                         layout.Take<uint8_t>(bytes.scales + gpu::kSlackBytes)};
  }
}

void GpuStep::Plan(const Batch& batch, uint32_t launched_logits_rows) {
  uint32_t* const sources = input_.host(sources_);
  uint32_t rows = 0, logits_rows = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    for (uint32_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i)
      sources[logits_rows++] = rows + i;
    rows += static_cast<uint32_t>(sequence.tokens.size());
  }
  std::fill(sources + logits_rows, sources + launched_logits_rows, gpu::kNoRow);
  std::ranges::copy(std::array{rows, logits_rows, static_cast<uint32_t>(batch.sequences.size())},
                    input_.host(counts_));
}

gpu::Activations GpuStep::ActivationsFor(const GpuWeights::Stack& stack, uint32_t rows) const {
  gpu::Activations all = activations_, own = {.rows = rows, .columns = stack.columns()};
  for (const gpu::Matrix& matrix : stack.matrices) {
    gpu::TilesFor(InputFormOf(matrix.format), own) = gpu::TilesFor(InputFormOf(matrix.format), all);
  }
  return own;
}

gpu::Branch GpuStep::BranchOf(const GpuStream& stream) const {
  if (stream.before == nullptr) return {};
  const BoundPart& part = *stream.before;
  const bool attends = std::holds_alternative<Attention>(part.part.operation);
  const float* const bias = attends ? sent_.vector(part.vector(Attention::kOutputBias)) : nullptr;
  // Where it can, the CPU adds products straight to the stream, and so their bias comes last.
  return {.rows = result_,
          .is_gathered = stream.gathers_result,
          .bias = adds_plainly_ ? nullptr : bias,
          .norm = sent_.vector(part.vector(kPostNormRole)),
          .late_bias = adds_plainly_ ? bias : nullptr,
          .sum_scale = sent_.vector(part.vector(kSumScaleRole)),
          .epsilon = part.part.post_norm_eps == 0 ? config_.norm_eps : part.part.post_norm_eps,
          .scale = static_cast<float>(part.part.scale)};
}

void GpuStep::Normalize(GpuStream& stream, std::span<const float> norm, const gpu::Activations& to,
                        float scale, float* hidden) const {
  gpu::NormalizeParams params = {};
  params.x = stream.gathers_x ? x_ : x(stream.which);
  params.sources = stream.gathers_x ? sources(stream.which) : nullptr;
  params.branch = BranchOf(stream);
  params.sum = x(stream.which);
  params.hidden = hidden;
  params.scale = scale;
  Launch(params, norm, to);
  if (stream.before != nullptr) stream = {stream.which, stream.rows, stream.has_many_rows};
}

void GpuStep::Gather(const GpuStream& stream, const uint32_t* rows, std::span<const float> norm,
                     const gpu::Activations& to) const {
  gpu::NormalizeParams params = {};
  params.x = x(stream.which);
  params.sources = rows;
  params.scale = 1;
  Launch(params, norm, to);
}

void GpuStep::Launch(gpu::NormalizeParams params, std::span<const float> norm,
                     const gpu::Activations& to) const {
  params.norm = sent_.vector(norm);
  params.to = to;
  params.epsilon = config_.norm_eps;
  device_.Launch(normalize_, {to.rows, 1, params.warps(), params.shared_bytes()}, params);
}

void GpuStep::Multiply(const GpuWeights::Stack& stack, const gpu::Activations& x, float* out,
                       uint32_t stride) const {
  for (const gpu::Matrix& matrix : stack.matrices) {
    const gpu::Products& own = products(matrix.format);
    own.Launch(own.Choose(matrix, x.rows), matrix, x, out, stride == 0 ? stack.outputs : stride);
    out += size_t{matrix.panels} * gpu::kPanelOutputs;
  }
}

const GpuWeights::Stack& GpuStep::Project(GpuStream& stream, const BoundPart& part, uint32_t role,
                                          uint32_t stride) const {
  const GpuWeights::Stack& stack = sent_.stack(part.matrix(role));
  const gpu::Activations x = ActivationsFor(stack, stream.rows);
  Normalize(stream, part.vector(kNormRole), x);
  Multiply(stack, x, projected_, stride);
  return stack;
}

}  // namespace kvasir
