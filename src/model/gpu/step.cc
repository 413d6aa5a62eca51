#include "model/gpu/step.h"

#include <algorithm>
#include <cstring>

#include "gpu/products.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

GpuStepInput::GpuStepInput(const ModelConfig& config, const KvLayout& layout,
                           const StepLimits& limits, const PositionTable& table) {
  // Each sequence may end one unit that was full before, and another that it fills.
  max_passed_units = layout.staged() ? limits.max_rows / kUnitTokens + 2 * limits.max_sequences : 0;
  positions = sizeof(gpu::StepRow);
  stream = positions + table.record_floats() * sizeof(float);
  row_bytes = (stream + config.d_model * sizeof(float) + 63) / 64 * 64;
  wanted = limits.max_logits_rows * sizeof(uint32_t);
  unit_count = 2 * wanted;
  units = (unit_count + sizeof(uint32_t) + 15) / 16 * 16;
  tables = units + max_passed_units * sizeof(gpu::CompleteUnit);
  number_bytes = tables + size_t{limits.max_sequences} * layout.group_count() *
                              layout.BlocksFor(config.context_length) * sizeof(uint32_t);
}

GpuStep::GpuStep(const ModelConfig& config, const Weights& weights,
                 const gpu::Device::Memory& device_weights, const KvLayout& layout,
                 const StepLimits& limits, gpu::Device& device)
    : config_(config),
      weights_(weights),
      device_weights_(device_weights),
      device_(device),
      max_rows_(limits.max_rows),
      keeps_branches_(!AllPartsAddPlainly(config)),
      positions_(config),
      input_(config, layout, limits, positions_) {}

uint32_t GpuStep::WidestInput(const ModelConfig& config) {
  uint32_t widest = 0;
  for (const Layer& layer : config.layers) {
    for (const Part& part : layer.parts) {
      for (const TensorUse& use : part.Tensors(0, config.d_model)) {
        widest = std::max(widest, use.cols);
      }
    }
  }
  return widest;
}

GpuStep::Scratch GpuStep::LayOut(const ModelConfig& config, const StepLimits& limits,
                                 bool with_floats, ScratchLayout& layout) {
  const size_t values =
      size_t{std::max(limits.max_rows, limits.max_logits_rows)} * WidestInput(config);
  return {.branch = layout.Take<float>(size_t{limits.max_rows} * config.d_model),
          .floats = layout.Take<float>(with_floats ? values : 0),
          .records = layout.Take<unsigned char>(values / kActivationBlock * matmul::kRecordBytes)};
}

Status GpuStep::AllocateInput() {
  KV_ASSIGN_OR_RETURN(rows_, device_.Allocate(max_rows_ * input_.row_bytes));
  KV_ASSIGN_OR_RETURN(host_rows_, device_.AllocateOnHost(max_rows_ * input_.row_bytes));
  KV_ASSIGN_OR_RETURN(numbers_, device_.Allocate(input_.number_bytes));
  KV_ASSIGN_OR_RETURN(host_numbers_, device_.AllocateOnHost(input_.number_bytes));
  return OkStatus();
}

void GpuStep::SetRow(uint32_t row, const gpu::StepRow& place, TokenId token) {
  std::byte* const record = host_rows_.data() + row * input_.row_bytes;
  std::memcpy(record, &place, sizeof(place));
  positions_.Fill(place.position, reinterpret_cast<float*>(record + input_.positions));
  const std::span<float> x(reinterpret_cast<float*>(record + input_.stream), config_.d_model);
  UnpackRow(weights_.token_embedding(), static_cast<uint32_t>(Index(token)), x);
  if (config_.embedding_scale != 1.0) Scale(x, static_cast<float>(config_.embedding_scale));
}

void GpuStep::Send(uint32_t rows, uint32_t table_entries) {
  device_.Copy(rows_.data(), host_rows_.data(), rows * input_.row_bytes);
  device_.Copy(numbers_.data(), host_numbers_.data(),
               input_.tables + table_entries * sizeof(uint32_t));
}

gpu::NormalizeParams GpuStep::Normalizing(const BoundPart* before,
                                          std::span<const float> norm) const {
  gpu::NormalizeParams params = {};
  params.rows = rows();
  params.row_stride = input_.row_bytes;
  params.x_offset = input_.stream;
  if (keeps_branches_ && before != nullptr) {
    params.branch = scratch_.branch;
    params.branch_norm = OnDevice(before->vector(kPostNormRole));
    params.branch_scale = static_cast<float>(before->part.scale);
  }
  params.norm = OnDevice(norm);
  params.scale = 1.0f;
  params.records = scratch_.records;
  params.values = scratch_.floats;
  params.width = config_.d_model;
  params.epsilon = config_.norm_eps;
  return params;
}

void GpuStep::Multiply(uint32_t rows, bool add, std::span<const Product> products) {
  // Neighbours of one format in one launch.
  for (size_t begin = 0; begin < products.size();) {
    const PackedMatrix& first = *products[begin].matrix;
    gpu::ProductParams params = {};
    size_t count = 0;
    for (; begin < products.size() && products[begin].matrix->format == first.format; ++begin) {
      const Product& product = products[begin];
      params.matrix[count++] = {OnDevice(product.matrix->bytes), product.out, product.out_stride,
                                product.matrix->rows, product.matrix->panel_count()};
    }
    params.panel_bytes = PackedPanelBytes(first.format, first.cols);
    params.records = scratch_.records;
    params.values = scratch_.floats;
    params.blocks = first.cols / kActivationBlock;
    params.rows = rows;
    params.add = add ? 1 : 0;
    gpu::LaunchProducts(device_, first.format, params);
  }
}

void GpuStep::AddProduct(uint32_t rows, const PackedMatrix& matrix) {
  float* const x = reinterpret_cast<float*>(rows_.data() + input_.stream);
  const Product product = keeps_branches_ ? Product{&matrix, scratch_.branch, config_.d_model}
                                          : Product{&matrix, x, input_.row_bytes / sizeof(float)};
  Multiply(rows, /*add=*/!keeps_branches_, {&product, 1});
}

const unsigned char* GpuStep::OnDevice(const void* in_weights) const {
  const auto offset = static_cast<const std::byte*>(in_weights) - weights_.bytes().data();
  return reinterpret_cast<const unsigned char*>(device_weights_.data() + offset);
}

}  // namespace kvasir
