#include "model/cpu/recurrent.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "kernels/recurrent/recurrent.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

uint32_t ResultWidth(const StateShape& shape) {
  return shape.heads.count == 0 ? shape.channels : shape.heads.width();
}

// Copies those of the convolved `channels` that are keys to a record. The keys begin at `first_key`.
void RecordKeys(const StateShape& shape, std::span<const float> convolved, Slice channels,
                uint32_t first_key, float* record) {
  const uint32_t begin = std::max(channels.begin, first_key);
  const uint32_t end = std::min(channels.end, first_key + shape.heads.key_width());
  if (begin >= end) return;
  std::copy_n(&convolved[begin], end - begin, record + shape.keys_offset() + (begin - first_key));
}

}  // namespace

CpuRecurrent::CpuRecurrent(const ModelConfig& config, std::span<const BoundPart> parts,
                           StateStaging& staging, CpuStep& step, CpuStream& stream)
    : step_(step), stream_(stream), staging_(staging), norm_eps_(config.norm_eps) {
  for (const BoundPart& part : parts) {
    const auto is_own = []<typename Kind>(const Kind&) { return Recurrent<Kind>; };
    if (!std::visit(is_own, part.part.operation)) continue;
    const StateShape& shape = PlaceOf(part).shape;
    const uint32_t width = ResultWidth(shape);
    max_width_ = std::max(max_width_, width);
    row_floats_ = std::max(row_floats_, shape.channels + width + 4 * shape.heads.padded_count());
  }
}

void CpuRecurrent::LayOut(ScratchLayout& scratch) {
  if (max_width_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  rows_ = scratch.Take<float>(size_t{rows} * row_floats_);
  results_ = scratch.Take<float>(size_t{rows} * max_width_);
  results_q_ = scratch.Take<std::byte>(ActivationBytes(rows, max_width_));
}

CpuRecurrent::Row CpuRecurrent::RowAt(const StateShape& shape, uint32_t row) const {
  const uint32_t width = ResultWidth(shape);
  const size_t heads = shape.heads.count;
  const size_t padded = shape.heads.padded_count();
  float* const convolved = RowOf(rows_, row, row_floats_);
  float* const numbers = convolved + shape.channels + width;
  return {.convolved = {convolved, shape.channels},
          .gates = {convolved + shape.channels, width},
          .strengths = {numbers, heads},
          .steps = {numbers + padded, heads},
          .grouped = {numbers + 2 * padded, 2 * heads},
          .result = {RowOf(results_, row, width), width}};
}

void CpuRecurrent::ScanAll(int worker, const BoundPart& part, const StateStaging::ScanRows& rows) {
  const StateStaging::Place& place = PlaceOf(part);
  const uint32_t strips = StateStaging::StripCount(place.shape.heads);
  const uint32_t units = strips * static_cast<uint32_t>(step_.batch().sequences.size());
  // Neighbouring strips are neighbours in memory, and share their keys.
  const Slice all = Slice{}.Of(step_.team().running_count());
  step_.ShareAmong(all, worker, StepPhase::kScan, units, 1, [&](uint32_t unit, uint32_t) {
    staging_.Scan(worker, place, rows, unit / strips, unit % strips);
  });
}

template <typename Finish>
void CpuRecurrent::FinishAndAdd(int worker, const BoundPart& part, uint32_t output,
                                uint32_t group_width, Finish finish) {
  const StateStaging::Place& place = PlaceOf(part);
  const uint32_t width = ResultWidth(place.shape);
  const auto results = [&] { return Activations{step_.rows(), width, results_, results_q_}; };
  const auto quantize = [&](uint32_t row, Slice columns) {
    QuantizeBlocks(columns.In(RowAt(place.shape, row).result), row,
                   columns.begin / kActivationBlock, results());
  };
  const bool drops_rows = step_.drops_rows() && part.keeps_last;
  step_.ShareRowSlices(worker, StepPhase::kCollect, [&](uint32_t row, Slice slice) {
    staging_.Keep(worker, place, row, slice);
    const Slice columns = slice.Of(width, std::lcm(group_width, kActivationBlock));
    if (columns.size() == 0) return;
    finish(RowAt(place.shape, row), columns);
    if (!drops_rows) quantize(row, columns);
  });
  if (drops_rows) {
    if (step_.logits_rows() == 0) return;
    if (worker == 0) {
      stream_.MoveLogitsRows();
      step_.MoveLogitsRows(results_, width);
      step_.KeepLogitsRows();
      for (uint32_t row = 0; row < step_.rows(); ++row) quantize(row, Slice{}.Of(width));
    }
    step_.EndPhase(worker, StepPhase::kCollect);
  }
  stream_.AddProduct(worker, StepPhase::kOutput, part.matrix(output), results());
}

void CpuRecurrent::PrepareDeltaRow(const DeltaRule& rule, const BoundPart& part, uint32_t row,
                                   Slice slice) const {
  const StateStaging::Place& place = PlaceOf(part);
  const StateHeads& heads = rule.heads;
  const Row own = RowAt(place.shape, row);
  float* const record = staging_.record(place, row);
  const Slice channels =
      staging_.ConvolveRow(place, row, slice, /*bias=*/{}, /*silu=*/true, own.convolved);
  const float query_length = 1.0f / std::sqrt(static_cast<float>(heads.key_dim));
  const uint32_t scaled_end = std::min(channels.end, 2 * heads.key_width());
  for (uint32_t at = channels.begin; at < scaled_end; at += heads.key_dim) {
    ScaleToLength(own.convolved.subspan(at, heads.key_dim),
                  at < heads.key_width() ? query_length : 1.0f, DeltaRule::kLengthEps);
  }
  RecordKeys(place.shape, own.convolved, channels, heads.key_width(), record);
  if (slice.end < slice.total) return;  // The last slice has the numbers of all heads.
  const uint32_t group = rule.strength_run();
  for (uint32_t first = 0; group != 0 && first < heads.count; first += group) {
    const float* const both = &own.grouped[size_t{2} * first];
    std::copy_n(both, group, &own.strengths[first]);
    std::copy_n(both + group, group, &own.steps[first]);
  }
  Strengths(own.strengths);
  Decays(own.steps, part.vector(DeltaRule::kStepBias), part.vector(DeltaRule::kRate),
         {record + place.shape.decays_offset(), heads.count});
}

void CpuRecurrent::Run(int worker, const DeltaRule& rule, const BoundPart& part,
                       const Activations& input) {
  const StateStaging::Place& place = PlaceOf(part);
  const Row first = RowAt(place.shape, 0);
  // A matrix that the part does not have is empty, and so is its product.
  const CpuStep::Product products[] = {
      {&part.matrix(DeltaRule::kQkv), staging_.record(place, 0), place.shape.record_floats()},
      {&part.matrix(DeltaRule::kGate), first.gates.data(), row_floats_},
      {&part.matrix(DeltaRule::kStrengthAndStep), first.grouped.data(), row_floats_},
      {&part.matrix(DeltaRule::kStrength), first.strengths.data(), row_floats_},
      {&part.matrix(DeltaRule::kStep), first.steps.data(), row_floats_}};
  step_.Multiply(worker, StepPhase::kQkv, input, products);
  step_.ShareRowSlices(worker, StepPhase::kConvolve,
                       [&](uint32_t row, Slice slice) { PrepareDeltaRow(rule, part, row, slice); });
  const StripInputs inputs = {.query = first.convolved.data(),
                              .value = first.convolved.last(rule.heads.width()).data(),
                              .strength = first.strengths.data(),
                              .stride = row_floats_};
  ScanAll(worker, part, {UpdateRule::kDelta, rule.grouped, inputs, results_});
  FinishAndAdd(worker, part, DeltaRule::kOutput, rule.heads.dim,
               [&](const Row& own, Slice columns) {
                 for (size_t at = columns.begin; at < columns.end; at += rule.heads.dim) {
                   const std::span<float> head = own.result.subspan(at, rule.heads.dim);
                   RmsNorm(head, part.vector(DeltaRule::kHeadNorm), norm_eps_, head);
                 }
                 if (rule.sigmoid_gate)
                   return SigmoidGate(columns.In(own.result), columns.In(own.gates));
                 GatedActivation(Activation::kSilu, columns.In(own.gates), columns.In(own.result),
                                 columns.In(own.result));
               });
}

void CpuRecurrent::PrepareMambaRow(const Mamba2& mamba, const BoundPart& part, uint32_t row,
                                   Slice slice) const {
  const StateStaging::Place& place = PlaceOf(part);
  const StateHeads& heads = mamba.heads;
  const Row own = RowAt(place.shape, row);
  float* const record = staging_.record(place, row);
  const Slice channels = staging_.ConvolveRow(
      place, row, slice, part.vector(Mamba2::kConvolutionBias), /*silu=*/true, own.convolved);
  RecordKeys(place.shape, own.convolved, channels, heads.width(), record);
  if (slice.end < slice.total) return;
  Decays(own.steps, part.vector(Mamba2::kStepBias), part.vector(Mamba2::kRate),
         {record + place.shape.decays_offset(), heads.count});
}

void CpuRecurrent::Run(int worker, const Mamba2& mamba, const BoundPart& part,
                       const Activations& input) {
  const StateStaging::Place& place = PlaceOf(part);
  const StateHeads& heads = mamba.heads;
  const Row first = RowAt(place.shape, 0);
  const CpuStep::Product products[] = {
      {&part.matrix(Mamba2::kGate), first.gates.data(), row_floats_},
      {&part.matrix(Mamba2::kInput), staging_.record(place, 0), place.shape.record_floats()},
      {&part.matrix(Mamba2::kStep), first.steps.data(), row_floats_}};
  step_.Multiply(worker, StepPhase::kQkv, input, products);
  step_.ShareRowSlices(worker, StepPhase::kConvolve, [&](uint32_t row, Slice slice) {
    PrepareMambaRow(mamba, part, row, slice);
  });
  const StripInputs inputs = {.query = first.convolved.last(heads.key_width()).data(),
                              .value = first.convolved.data(),
                              .strength = first.steps.data(),
                              .stride = row_floats_};
  ScanAll(worker, part, {UpdateRule::kAdd, /*grouped=*/true, inputs, results_});
  FinishAndAdd(
      worker, part, Mamba2::kOutput, mamba.group_width(), [&](const Row& own, Slice columns) {
        for (size_t head = columns.begin / heads.dim; head < columns.end / heads.dim; ++head) {
          Scale(own.convolved.subspan(head * heads.dim, heads.dim),
                part.vector(Mamba2::kSkip)[head]);
        }
        Add(columns.In(own.result), columns.In(own.convolved));
        GatedActivation(Activation::kSilu, columns.In(own.gates), columns.In(own.result),
                        columns.In(own.result));
        for (size_t at = columns.begin; at < columns.end; at += mamba.group_width()) {
          const std::span<float> group = own.result.subspan(at, mamba.group_width());
          RmsNorm(group, part.vector(Mamba2::kGroupNorm).subspan(at, group.size()), norm_eps_,
                  group);
        }
      });
}

void CpuRecurrent::Run(int worker, const ShortConvolution& convolution, const BoundPart& part,
                       const Activations& input) {
  const StateStaging::Place& place = PlaceOf(part);
  const Row first = RowAt(place.shape, 0);
  const CpuStep::Product products[] = {
      {&part.matrix(ShortConvolution::kGateBefore), results_, convolution.width},
      {&part.matrix(ShortConvolution::kGateAfter), first.gates.data(), row_floats_},
      {&part.matrix(ShortConvolution::kInput), staging_.record(place, 0),
       place.shape.record_floats()}};
  step_.Multiply(worker, StepPhase::kQkv, input, products);
  step_.ShareRowSlices(worker, StepPhase::kConvolve, [&](uint32_t row, Slice slice) {
    const Slice columns = slice.Of(convolution.width, kStateStep);
    MultiplyBy({staging_.record(place, row) + columns.begin, columns.size()},
               columns.In(RowAt(place.shape, row).result));
  });
  step_.ShareRowSlices(worker, StepPhase::kConvolve, [&](uint32_t row, Slice slice) {
    staging_.ConvolveRow(place, row, slice, /*bias=*/{}, /*silu=*/false,
                         RowAt(place.shape, row).result);
  });
  FinishAndAdd(worker, part, ShortConvolution::kOutput,
               /*group_width=*/1, [](const Row& own, Slice columns) {
                 MultiplyBy(columns.In(own.result), columns.In(own.gates));
               });
}

}  // namespace kvasir
