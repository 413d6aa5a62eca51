#include "model/gpu/step.h"

#include <algorithm>

#include "gpu/matrices.h"

namespace kvasir {

GpuStep::GpuStep(const ModelConfig& config, const Weights& weights, const GpuWeights& sent,
                 const StepLimits& limits, gpu::Device& device)
    : config_(config),
      weights_(weights),
      sent_(sent),
      limits_(limits),
      device_(device),
      input_(device),
      embed_(
          device.Require<gpu::EmbedParams>(gpu::EmbedKernelName(weights.token_embedding().format))),
      normalize_(device.Require<gpu::NormalizeParams>("normalize")) {
  for (const PackedMatrix& matrix : FirstOfEachFormat(config, weights)) {
    products_.try_emplace(matrix.format, device, matrix.format, limits.max_rows);
  }
  input_.ReserveForLists<gpu::StepRow>(limits.max_rows);
}

void GpuStep::LayOut(ScratchLayout& layout) {
  const size_t rows = limits_.max_rows;
  uint32_t most_inputs = 0, most_outputs = 0;
  for (const BoundPart& part : weights_.Bind(config_)) {
    for (const std::vector<PackedMatrix>& stack : StacksOf(part)) {
      uint32_t outputs = 0;
      for (const PackedMatrix& matrix : stack) outputs += matrix.rows;
      most_outputs = std::max(most_outputs, outputs);
      most_inputs = std::max(most_inputs, stack.front().cols);
    }
  }
  x_ = layout.Take<float>(rows * config_.d_model);
  narrow_x_ = layout.Take<float>(size_t{limits_.max_logits_rows} * config_.d_model);
  branch_ = layout.Take<float>(rows * config_.d_model);
  projected_ = layout.Take<float>(rows * most_outputs);
  std::map<InputForm, WeightFormat> forms;
  for (const auto& [format, products] : products_) forms[InputFormOf(format)] = format;
  for (const auto& [form, format] : forms) {
    // Fewer columns can have one more slab of R8.
    const gpu::RowTileBytes bytes = gpu::RowTileBytesOf(format, limits_.max_rows, most_inputs + 64);
    gpu::TilesFor(format, activations_) = {layout.Take<uint8_t>(bytes.codes + gpu::kSlackBytes),
                                           layout.Take<uint8_t>(bytes.scales + gpu::kSlackBytes)};
  }
}

GpuStream GpuStep::Embed(uint32_t rows) const {
  const gpu::Matrix& table = sent_.stack(weights_.token_embedding()).front();
  device_.Launch(embed_, {rows, table.slabs, 1, 0},
                 {table, &input_.device_rows()->token, sizeof(gpu::StepRow) / sizeof(uint32_t),
                  static_cast<float>(config_.embedding_scale), x_});
  return {.rows = rows, .x = x_, .sum = x_};
}

GpuStream GpuStep::Narrow(uint32_t rows, const uint32_t* sources, const BoundPart& before) const {
  return {rows, x_, sources, narrow_x_, &before};
}

gpu::Activations GpuStep::ActivationsFor(const GpuWeights::Stack& stack, uint32_t rows) const {
  gpu::Activations all = activations_, own = {.rows = rows, .columns = stack.front().columns};
  for (const gpu::Matrix& matrix : stack)
    gpu::TilesFor(matrix.format, own) = gpu::TilesFor(matrix.format, all);
  return own;
}

void GpuStep::Normalize(GpuStream& stream, std::span<const float> norm, const gpu::Activations& to,
                        float scale, float* hidden) const {
  gpu::NormalizeParams params = {};
  params.x = stream.x;
  params.sources = stream.sources;
  if (stream.before != nullptr) {
    params.branch = branch_;
    params.branch_norm = sent_.vector(stream.before->vector(kPostNormRole));
    params.branch_scale = static_cast<float>(stream.before->part.scale);
    params.sum = stream.sum;
    stream = {.rows = stream.rows, .x = stream.sum, .sum = stream.sum};
  }
  params.norm = sent_.vector(norm);
  params.hidden = hidden;
  params.to = to;
  params.epsilon = config_.norm_eps;
  params.scale = scale;
  device_.Launch(normalize_, {stream.rows, 1, params.warps(), params.shared_bytes()}, params);
}

void GpuStep::Multiply(const GpuWeights::Stack& stack, const gpu::Activations& x,
                       float* out) const {
  uint32_t stride = 0;
  for (const gpu::Matrix& matrix : stack) stride += matrix.panels * gpu::kPanelOutputs;
  for (const gpu::Matrix& matrix : stack) {
    const gpu::Products& own = products_.at(matrix.format);
    own.Launch(own.Choose(matrix, x.rows), matrix, x, out, stride);
    out += size_t{matrix.panels} * gpu::kPanelOutputs;
  }
}

void GpuStep::Project(GpuStream& stream, const BoundPart& part, const PackedMatrix& first) const {
  const GpuWeights::Stack& stack = sent_.stack(first);
  const gpu::Activations x = ActivationsFor(stack, stream.rows);
  Normalize(stream, part.vector(kNormRole), x);
  Multiply(stack, x, projected_);
  stream.before = &part;
}

}  // namespace kvasir
