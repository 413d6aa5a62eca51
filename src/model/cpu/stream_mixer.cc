#include "model/cpu/stream_mixer.h"

#include <algorithm>
#include <cmath>
#include <utility>
#include <variant>

#include "kernels/recurrent/recurrent.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

CpuStreamMixer::CpuStreamMixer(const ModelConfig& config, CpuStep& step, CpuStream& stream)
    : step_(step),
      stream_(stream),
      count_(config.Largest<StreamMixer>(&StreamMixer::count)),
      max_rank_(config.Largest<StreamMixer>(&StreamMixer::rank)),
      width_(config.d_model),
      norm_eps_(config.norm_eps),
      own_(step.worker_count()) {}

void CpuStreamMixer::LayOut(ScratchLayout& scratch) {
  if (count_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  const size_t slots = size_t{rows} * count_;
  streams_ = scratch.Take<float>(slots * width_);
  numbers_ = scratch.Take<StreamNumbers>(slots);
  normed_ = scratch.Take<float>(slots * width_);
  normed_q_ = scratch.Take<std::byte>(ActivationBytes(rows, count_ * width_));
  low_ = scratch.Take<float>(size_t{rows} * (max_rank_ + count_));
}

void CpuStreamMixer::LayOutWorker(int worker, ScratchLayout& scratch) {
  if (count_ == 0) return;
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.row = scratch.Take<float>(width_);
  own.low = scratch.Take<float>(size_t{kTileRows} * max_rank_);
  own.low_q = scratch.Take<std::byte>(ActivationBytes(kTileRows, max_rank_));
  own.gates = scratch.Take<float>(size_t{kTileRows} * kTileColumns);
}

std::span<float> CpuStreamMixer::AddLastResult(uint32_t row, uint32_t stream,
                                               const BoundPart* before) const {
  const std::span<float> values = StreamOf(row, stream);
  if (before == nullptr) {
    std::ranges::copy(stream_.StartOf(row, stream), values.begin());
  } else if (!std::holds_alternative<NgramTable>(before->part.operation)) {
    AddScaled(values, numbers_[SlotOf(row, stream)].weight, stream_.result(row));
  }
  return values;
}

void CpuStreamMixer::Run(int worker, const StreamMixer& mixer, const BoundPart& part,
                         const BoundPart* before) {
  const Site site = {worker, mixer, part, own_[static_cast<size_t>(worker)]};
  ShareStreams(worker, StepPhase::kNorm, [&](uint32_t row, uint32_t stream) {
    Normalize(site, row, stream, AddLastResult(row, stream, before));
  });
  const CpuStep::Product down = {&part.matrix(mixer.role(StreamMixer::kDown)), low_,
                                 mixer.down_rows()};
  step_.Multiply(worker, StepPhase::kNorm, Normed(), {&down, 1});
  MixAll(site);
}

void CpuStreamMixer::CopyOut(int worker, const BoundPart& last, std::span<float> out) {
  ShareStreams(worker, StepPhase::kNorm, [&](uint32_t row, uint32_t stream) {
    std::ranges::copy(AddLastResult(row, stream, &last),
                      RowOf(out.data(), SlotOf(row, stream), width_));
  });
}

void CpuStreamMixer::Normalize(const Site& site, uint32_t row, uint32_t stream,
                               std::span<const float> values) const {
  const auto vector = [&](StreamMixer::Tensor tensor, size_t number) {
    return site.part.vector(site.mixer.role(tensor))
        .subspan((number * count_ + stream) * width_, width_);
  };
  const bool quantizes =
      InputFormOf(site.part.matrix(site.mixer.role(StreamMixer::kDown)).format) ==
      InputForm::kBlocks;
  const std::span<float> normed(
      quantizes ? site.own.row : RowOf(normed_, row * count_ + stream, width_), width_);
  RmsNorm(values, vector(StreamMixer::kNorm, 0), norm_eps_, normed);
  if (quantizes) QuantizeBlocks(normed, row, stream * width_ / kActivationBlock, Normed());
  StreamNumbers& numbers = numbers_[SlotOf(row, stream)];
  numbers.inverse_rms =
      1.0f / std::sqrt(Dot(values, values) / static_cast<float>(width_) + norm_eps_);
  if (!site.mixer.has_weights() || site.mixer.fused) return;
  for (uint32_t to = 0; to < count_; ++to) {
    numbers.joins[to] = Dot(normed, vector(StreamMixer::kJoin, to));
  }
}

// A unit is a panel's columns of x for a tile of rows. A worker's tasks are neighbours, so it
// seldom activates another tile.
void CpuStreamMixer::MixAll(const Site& site) {
  const Slice node = step_.team().NodeOf(site.worker);
  const Slice panels = PanelsOf(node, width_ / kPanelRows);
  const uint32_t tiles = (step_.rows() + kTileRows - 1) / kTileRows;
  const uint32_t units = panels.size() * tiles;
  const uint32_t grain = std::clamp(units / (node.size() * 4) * 2, MinPanelGrain(step_.rows()),
                                    kTileColumns / kPanelRows);
  uint32_t activated = tiles;
  Activations low;
  const auto mix = [&](uint32_t tile, uint32_t from, uint32_t to) {
    const Slice rows = Slice{tile, tile + 1, tiles}.Of(step_.rows());
    const Slice columns = {(panels.begin + from) * kPanelRows, (panels.begin + to) * kPanelRows,
                           width_};
    if (std::exchange(activated, tile) != tile) low = Activate(site, rows);
    Mix(site, low, rows, columns);
    if (columns.begin == 0 && site.mixer.has_weights()) SetWeights(site.mixer, rows);
  };
  step_.ShareAmong(
      node, site.worker, StepPhase::kNorm, units, grain,
      [&](uint32_t begin, uint32_t end) { ForRowBlocks(panels.size(), begin, end, mix); });
}

Activations CpuStreamMixer::Activate(const Site& site, Slice rows) const {
  const uint32_t rank = site.mixer.rank;
  const Activations low = {rows.size(), rank, site.own.low, site.own.low_q};
  const std::span<float> values(site.own.low, size_t{rows.size()} * rank);
  for (uint32_t i = 0; i < rows.size(); ++i) {
    std::copy_n(RowOf(low_, rows.begin + i, site.mixer.down_rows()), rank,
                RowOf(site.own.low, i, rank));
  }
  Scale(values, 1.0f / static_cast<float>(count_));
  SigmoidGate(values, values);
  QuantizeRows(values.data(), rank, rank, 0, rows.size(), 0, low);
  return low;
}

// Applying the norm again costs less than storing the normalized streams and reading them back.
void CpuStreamMixer::Mix(const Site& site, const Activations& low, Slice rows, Slice columns) {
  for (uint32_t stream = 0; stream < count_; ++stream) {
    const uint32_t first = stream * width_ + columns.begin;
    const PackedMatrix up =
        MatrixRows(site.part.matrix(site.mixer.role(StreamMixer::kUp)), first, columns.size());
    const auto norm = site.part.vector(site.mixer.role(StreamMixer::kNorm)).subspan(first, up.rows);
    MatMulPanels(up, low, 0, up.panel_count(), Store::kAssign, site.own.gates, up.rows);
    step_.moved(site.worker).weights += PackedBytes(up);
    for (uint32_t row = rows.begin; row < rows.end; ++row) {
      const std::span<float> gates(RowOf(site.own.gates, row - rows.begin, up.rows), up.rows);
      const std::span<const float> values = columns.In(StreamOf(row, stream));
      const std::span<float> x = columns.In(stream_.x(row));
      for (size_t c = 0; c < values.size(); c += 16) __builtin_prefetch(&values[c], 0, 2);
      Strengths(gates);
      MultiplyBy(gates, norm);
      MultiplyBy(gates, values);
      if (stream == 0) std::ranges::fill(x, 0.0f);
      AddScaled(x, numbers_[SlotOf(row, stream)].inverse_rms / static_cast<float>(count_), gates);
    }
  }
}

void CpuStreamMixer::SetWeights(const StreamMixer& mixer, Slice rows) const {
  for (uint32_t row = rows.begin; row < rows.end; ++row) {
    const std::span<StreamNumbers> streams(&numbers_[SlotOf(row, 0)], count_);
    for (uint32_t to = 0; to < count_; ++to) {
      float sum = 0.0f;
      if (mixer.fused) {
        sum = RowOf(low_, row, mixer.down_rows())[mixer.rank + to];
      } else {
        for (const StreamNumbers& from : streams) sum += from.joins[to];
      }
      streams[to].weight = 2.0f * SigmoidScore(sum / static_cast<float>(count_));
    }
  }
}

}  // namespace kvasir
