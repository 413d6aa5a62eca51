#include "model/cpu/stream.h"

#include <algorithm>
#include <cstring>

#include "kernels/rows/row_ops.h"

namespace kvasir {

CpuStream::CpuStream(const ModelConfig& config, const Weights& weights, CpuStep& step)
    : config_(config),
      embedding_(weights.token_embedding()),
      step_(step),
      width_(config.d_model),
      adds_branches_(!AllPartsAddPlainly(config)),
      keeps_branches_(adds_branches_ || config.Largest<StreamMixer>(&StreamMixer::count) != 0 ||
                      config.Largest<DepthMixer>(&DepthMixer::sum_count) != 0),
      float_inputs_(weights.LayersMultiply(InputForm::kFloats) ||
                    InputFormOf(weights.head().format) != InputForm::kBlocks),
      quantizes_(weights.LayersMultiply(InputForm::kBlocks)),
      rotates_(weights.LayersMultiply(InputForm::kRotated) && width_ % kR8Traits.block_values == 0),
      own_(step.worker_count()) {}

CpuStream::NormedRows CpuStream::TakeNormed(uint32_t rows, ScratchLayout& scratch) const {
  const size_t bytes = ActivationBytes(rows, width_);
  return {scratch.Take<float>(size_t{rows} * width_), scratch.Take<std::byte>(bytes),
          scratch.Take<std::byte>(rotates_ ? bytes : 0)};
}

void CpuStream::LayOut(ScratchLayout& scratch) {
  const StepLimits& limits = step_.limits();
  const uint32_t normed_rows = std::max(limits.max_rows, limits.max_logits_rows);
  x_ = scratch.Take<float>(size_t{limits.max_rows} * width_);
  branch_ = scratch.Take<float>(size_t{limits.max_rows} * width_);
  normed_ = TakeNormed(normed_rows, scratch);
}

void CpuStream::LayOutWorker(int worker, ScratchLayout& scratch) {
  constexpr uint32_t kRows = CpuStep::kRedundantRows;
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.x = scratch.Take<float>(size_t{kRows} * width_);
  own.row = scratch.Take<float>(width_);
  own.branch = scratch.Take<float>(width_);
  own.normed = TakeNormed(kRows, scratch);
}

std::span<const float> CpuStream::StartOf(uint32_t row, uint32_t stream) const {
  if (input_.empty()) return x(row);
  return input_.subspan(input_.size() / step_.rows() * row + size_t{stream} * width_, width_);
}

void CpuStream::LookUp(uint32_t row, float* x) const {
  const std::span<float> values(RowOf(x, row, width_), width_);
  if (!input_.empty()) {
    std::ranges::copy(StartOf(row, 0), values.begin());
    return;
  }
  if (const std::span<const float> image = step_.image_row(row); !image.empty()) {
    std::copy_n(image.begin(), width_, values.begin());
    return;
  }
  UnpackRow(embedding_, static_cast<uint32_t>(Index(step_.token(row))), values);
  if (config_.embedding_norm) RmsNormUnweighted(values, config_.norm_eps);
  if (config_.embedding_scale != 1.0) Scale(values, static_cast<float>(config_.embedding_scale));
}

void CpuStream::EmbedOwnRows(int worker) {
  if (!has_own_x()) return;
  for (uint32_t row = 0; row < step_.rows(); ++row) LookUp(row, OwnOf(worker).x);
}

void CpuStream::EmbedRow(int worker, uint32_t row) {
  if (!has_own_x()) LookUp(row, x_);
  step_.moved(worker).weights += PackedPanelBytes(embedding_) / kPanelRows;
}

void CpuStream::CopyOut(int worker, const BoundPart& last, std::span<float> out) {
  const auto rows = static_cast<uint32_t>(out.size() / width_);
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      const uint32_t row = rows == step_.rows() ? i : step_.logits_sources()[i];
      std::ranges::copy(NormalizeRow(worker, row, &last, {}), RowOf(out.data(), i, width_));
    }
  };
  if (!step_.redundant()) return step_.ShareRows(worker, StepPhase::kNorm, rows, body);
  if (worker == 0) body(0, rows);
}

void CpuStream::AddImageRows(int worker, uint32_t layer) {
  const size_t first = size_t{layer + 1} * width_;
  if (first >= step_.image_row_floats()) return;
  float* const x = has_own_x() ? OwnOf(worker).x : x_;
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      const std::span<const float> image = step_.image_row(row);
      if (first < image.size()) Add({RowOf(x, row, width_), width_}, image.subspan(first, width_));
    }
  };
  if (has_own_x()) return body(0, step_.rows());
  step_.ShareRows(worker, StepPhase::kEmbed, step_.rows(), body);
}

std::span<float> CpuStream::NormalizeRow(int worker, uint32_t row, const BoundPart* before,
                                         std::span<const float> norm) {
  const WorkerBuffers& own = OwnOf(worker);
  const std::span<float> x(RowOf(has_own_x() ? own.x : x_, row, width_), width_);
  if (adds_branches_ && before != nullptr) {
    // Other workers may read this row of branch_ too, so it stays as it is.
    const std::span<const float> product(RowOf(branch_, row, width_), width_);
    const std::span<const float> post_norm = before->vector(kPostNormRole);
    const std::span<float> branch(own.branch, width_);
    if (post_norm.empty()) {
      std::copy(product.begin(), product.end(), branch.begin());
    } else {
      const float own_eps = before->part.post_norm_eps;
      RmsNorm(product, post_norm, own_eps == 0.0f ? config_.norm_eps : own_eps, branch);
    }
    if (before->part.scale != 1.0) Scale(branch, static_cast<float>(before->part.scale));
    Add(x, branch);
    if (!before->part.sum_scale.empty()) Scale(x, before->vector(kSumScaleRole)[0]);
  }
  const std::span<float> out(own.row, width_);
  if (norm.empty()) {
    std::copy(x.begin(), x.end(), out.begin());
  } else {
    RmsNorm(x, norm, config_.norm_eps, out);
  }
  return out;
}

void CpuStream::SetNormed(int worker, uint32_t row, uint32_t rows, std::span<const float> values) {
  if (float_inputs_) {
    std::memcpy(RowOf(NormedOf(worker).values, row, width_), values.data(), values.size_bytes());
  }
  QuantizeRow(values, row, Normed(worker, rows));
}

Activations CpuStream::Normed(int worker, uint32_t rows) const {
  const NormedRows& normed = NormedOf(worker);
  return {rows, width_, normed.values, normed.quantized};
}

Activations CpuStream::Normalize(int worker, StepPhase phase, const BoundPart* before,
                                 std::span<const float> norm) {
  const uint32_t rows = step_.rows();
  const NormedRows& normed = NormedOf(worker);
  const Activations input = {rows, width_, normed.values, quantizes_ ? normed.quantized : nullptr,
                             normed.rotated};
  const bool keeps_floats = float_inputs_ || step_.adapters().has_rows();
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      const std::span<const float> values = NormalizeRow(worker, row, before, norm);
      if (keeps_floats) std::ranges::copy(values, RowOf(normed.values, row, width_));
      QuantizeRow(values, row, input);
    }
  };
  if (step_.redundant()) {
    body(0, rows);
    step_.EndWork(worker, phase);
  } else {
    step_.ShareRows(worker, phase, rows, body);
  }
  return input;
}

void CpuStream::Join(uint32_t row, uint32_t first_col, std::span<const float> values) {
  if (keeps_branches_) {
    std::copy(values.begin(), values.end(), RowOf(branch_, row, width_) + first_col);
  } else {
    Add({RowOf(x_, row, width_) + first_col, values.size()}, values);
  }
}

void CpuStream::AddProduct(int worker, StepPhase phase, const PackedMatrix& matrix,
                           const Activations& input, std::span<const float> bias) {
  const CpuStep::Product product = {&matrix, keeps_branches_ ? branch_ : x_, width_,
                                    keeps_branches_ ? Store::kAssign : Store::kAdd, bias};
  const Activations own = input.OnlyFor(matrix);
  if (own.rotated != nullptr) {
    // A rotation spans the columns of several tasks of the phase before, so it cannot be fused with them.
    step_.ShareRowSlices(worker, phase,
                         [&](uint32_t row, Slice slice) { RotateSlice(own, row, slice); });
  }
  step_.Multiply(worker, phase, own, {&product, 1});
}

}  // namespace kvasir
