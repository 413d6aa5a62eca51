#include "model/cpu/relative.h"

#include <cmath>
#include <variant>

#include "kernels/recurrent/recurrent.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

// Multiplies a head by its share of `scales`, unless that is empty, and shortens it to `limit`.
void ClipHead(std::span<float> head, std::span<const float> scales, size_t index, double limit) {
  if (!scales.empty()) MultiplyBy(head, scales.subspan(index * head.size(), head.size()));
  const std::span<const float> blocks =
      head.first(head.size() / kActivationBlock * kActivationBlock);
  float square = blocks.empty() ? 0.0f : Dot(blocks, blocks);
  for (const float value : head.subspan(blocks.size())) square += value * value;
  const double factor = limit / (std::sqrt(square) + RelativeShape::kClipEps);
  if (factor < 1.0) Scale(head, static_cast<float>(factor));
}

}  // namespace

CpuRelative::CpuRelative(const ModelConfig& config, std::span<const BoundPart> parts,
                         StateStaging& states, const CpuDepthMixer& mixer, CpuStep& step)
    : config_(config), states_(states), mixer_(mixer), step_(step), layers_(config.layer_count()) {
  for (const BoundPart& part : parts) {
    const auto* shape = std::get_if<Attention>(&part.part.operation);
    if (shape == nullptr || !shape->is_relative()) continue;
    LayerWeights& own = layers_[part.layer];
    own.blend.Append(part.vector(Attention::kKTaps), shape->relative.taps, shape->head_dim);
    own.blend.Append(part.vector(Attention::kVTaps), shape->relative.taps, shape->head_dim);
    const DistanceBias bias = {.dim = shape->relative.dim, .extent = shape->relative.extent};
    const std::span<const float> by_distance = part.vector(Attention::kProfiles);
    own.profiles.resize(size_t{bias.dim} * bias.stride());
    for (size_t i = 0; i < by_distance.size(); ++i) {
      const uint32_t place = bias.PlaceOf(static_cast<uint32_t>(i / bias.dim));
      own.profiles[i % bias.dim * bias.stride() + place] =
          static_cast<float>(by_distance[i] / shape->scale);
    }
  }
}

void CpuRelative::LayOut(ScratchLayout& scratch) {
  const uint32_t dim =
      config_.Largest<Attention>([](const Attention& shape) { return shape.relative.dim; });
  if (dim == 0) return;
  const size_t rows = step_.limits().max_rows;
  const size_t heads = rows * config_.Largest<Attention>(&Attention::head_count);
  factors_ = scratch.Take<float>(heads * dim);
  sinks_ = scratch.Take<float>(heads);
  token_taps_ = scratch.Take<float>(
      rows * 2 * config_.Largest<Attention>(&Attention::kv_head_count) * kMaxTaps);
}

void CpuRelative::Project(int worker, const Attention& shape, const BoundPart& part,
                          const Activations& input, const Operands& operands) {
  Multiply(worker, shape, part, input, operands);
  const uint32_t heads = shape.kv_head_count;
  const uint32_t units = step_.rows() * heads;
  step_.ShareRows(worker, StepPhase::kRope, units, [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i)
      PrepareHeads(shape, part, operands, i / heads, i % heads);
  });
  // These few copies are not worth a phase.
  const auto self = static_cast<uint32_t>(worker);
  const Slice own = Slice{self, self + 1, step_.team().running_count()}.Of(units);
  for (uint32_t i = own.begin; i < own.end; ++i) {
    states_.Keep(worker, states_.SiteOf(part), i / heads, {i % heads, i % heads + 1, heads});
  }
}

void CpuRelative::Multiply(int worker, const Attention& shape, const BoundPart& part,
                           const Activations& input, const Operands& operands) {
  const Activations inputs[] = {shape.relative.own_inputs ? mixer_.key_input() : input,
                                shape.relative.own_inputs ? mixer_.value_input() : input};
  const auto whole = [&](Attention::Role role, float* out) {
    return CpuStep::Product{&part.matrix(role), out, part.matrix(role).rows};
  };
  // A row has the half for k, then that for v.
  const auto half = [&](Attention::Role role, float* out, size_t index) {
    const PackedMatrix& matrix = part.matrix(role);
    return CpuStep::Product{
        &matrix, out + index * matrix.rows, 2 * matrix.rows, Store::kAssign, {}, &inputs[index]};
  };
  const CpuStep::Product products[] = {whole(Attention::kQ, operands.q),
                                       half(Attention::kK, states_.records(), 0),
                                       half(Attention::kV, states_.records(), 1),
                                       whole(Attention::kGate, operands.gates),
                                       whole(Attention::kR, factors_),
                                       whole(Attention::kSinkMatrix, sinks_),
                                       half(Attention::kKTapMatrix, token_taps_, 0),
                                       half(Attention::kVTapMatrix, token_taps_, 1)};
  step_.Multiply(worker, StepPhase::kQkv, input, products);
}

void CpuRelative::PrepareHeads(const Attention& shape, const BoundPart& part,
                               const Operands& operands, uint32_t row, uint32_t kv_head) const {
  const RelativeShape& relative = shape.relative;
  const uint32_t dim = shape.head_dim;
  const uint32_t kv_heads = shape.kv_head_count;
  const uint32_t taps = relative.token_taps ? relative.taps : 0;
  const auto blend = [&](uint32_t run, float* rows) {
    const std::span<float> out(RowOf(rows, row * kv_heads + kv_head, dim), dim);
    layers_[part.layer].blend.Apply(states_, part, step_.place(row), size_t{run} * dim,
                                    {RowOf(token_taps_, row * 2 * kv_heads + run, taps), taps},
                                    out);
    return out;
  };
  ClipHead(blend(kv_head, operands.k), {}, 0, relative.qk_limit);
  blend(kv_heads + kv_head, operands.v);
  for (uint32_t head = kv_head * shape.group(); head < (kv_head + 1) * shape.group(); ++head) {
    const uint32_t index = row * shape.head_count + head;
    const std::span<float> factors(RowOf(factors_, index, relative.dim), relative.dim);
    ClipHead({RowOf(operands.q, index, dim), dim}, part.vector(Attention::kQScale), head,
             relative.qk_limit);
    ClipHead(factors, part.vector(Attention::kRScale), head, relative.r_limit);
    if (operands.growth != nullptr) Scale(factors, operands.growth[row * operands.growth_stride]);
  }
}

void CpuRelative::AddBiasAndSinks(const BoundPart& part, const uint32_t* rows, uint32_t first_head,
                                  TileRows& storage, AttentionTile& tile) const {
  const auto& shape = std::get<Attention>(part.part.operation);
  for (uint32_t i = 0; i < tile.row_count; ++i) {
    storage.factors[i] =
        RowOf(factors_, rows[i] * shape.head_count + first_head, shape.relative.dim);
    storage.sinks[i] = SinksOf(shape, rows[i]) + first_head;
  }
  tile.row_sinks = storage.sinks.data();
  tile.bias = {layers_[part.layer].profiles.data(), storage.factors.data(), shape.relative.dim,
               shape.relative.extent};
}

}  // namespace kvasir
