#include "model/cpu/ngram_table.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <variant>

#include "kernels/recurrent/recurrent.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

CpuNgramTable::CpuNgramTable(const ModelConfig& config, std::span<const BoundPart> parts,
                             const DiskTable& disk, CpuStep& step, StateStaging& states,
                             CpuStreamMixer& streams)
    : disk_(disk),
      step_(step),
      states_(states),
      streams_(streams),
      width_(config.d_model),
      norm_eps_(config.norm_eps),
      buffers_(step.worker_count()) {
  for (const BoundPart& part : parts) {
    if (!std::holds_alternative<NgramTable>(part.part.operation)) continue;
    KV_CHECK(table_ == nullptr);
    table_ = &std::get<NgramTable>(part.part.operation);
    state_ = &states.SiteOf(part);
    const std::span<const float> by_channel = part.vector(NgramTable::kTaps);
    const size_t taps = table_->taps;
    taps_.resize(by_channel.size());
    for (size_t i = 0; i < by_channel.size(); ++i) {
      const size_t channel = i / taps;
      taps_[(channel / width_ * taps + i % taps) * width_ + channel % width_] = by_channel[i];
    }
  }
}

void CpuNgramTable::LayOut(ScratchLayout& scratch) {
  if (table_ == nullptr) return;
  const uint32_t rows = step_.limits().max_rows;
  entries_ = scratch.Take<uint64_t>(rows * table_->heads.size());
  embeddings_ = scratch.Take<float>(size_t{rows} * table_->width());
  embeddings_q_ = scratch.Take<std::byte>(ActivationBytes(rows, table_->width()));
  values_ = scratch.Take<float>(size_t{rows} * width_);
}

void CpuNgramTable::LayOutWorker(int worker, ScratchLayout& scratch) {
  if (table_ == nullptr) return;
  buffers_[static_cast<size_t>(worker)] = scratch.Take<float>(std::max(width_, table_->head_dim));
}

uint64_t CpuNgramTable::TokenBefore(uint32_t row, uint32_t back) const {
  const CpuStep::RowPlace& at = step_.place(row);
  if (back > at.position) return table_->end_token;
  if (at.position - back >= step_.sequence(row).start) {
    return static_cast<uint64_t>(Index(step_.token(row - back)));
  }
  return static_cast<uint64_t>(std::llrint(
      StateStaging::InputAt(*state_, at.sequence, at.position - back)[table_->channels]));
}

void CpuNgramTable::RequestRow(uint32_t row) const {
  if (table_ == nullptr) return;
  if (row == 0) disk_.CheckUnchanged();
  const std::span<uint64_t> entries = EntriesOf(row);
  const size_t heads = entries.size() / (table_->order() - 1);
  uint64_t hash = TokenBefore(row, 0) * table_->multipliers[0];
  bool ended = false;
  for (uint32_t back = 1; back < table_->order(); ++back) {
    const uint64_t token = ended ? table_->end_token : TokenBefore(row, back);
    ended = token == table_->end_token;
    hash ^= token * table_->multipliers[back];
    for (size_t i = (back - 1) * heads; i < back * heads; ++i) {
      entries[i] = table_->heads[i].first_row + hash % table_->heads[i].rows;
      disk_.Request(entries[i]);
    }
  }
}

void CpuNgramTable::Run(int worker, const NgramTable& table, const BoundPart& part,
                        const BoundPart* before) {
  const Activations embeddings = {step_.rows(), table.width(), embeddings_, embeddings_q_};
  step_.ShareRows(worker, StepPhase::kEmbed, step_.rows(), [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) LookUp(worker, row, embeddings);
  });
  // Rows of a file that changed during this step must not reach the cache either.
  if (worker == 0) disk_.CheckUnchanged();
  const CpuStep::Product products[] = {
      {&part.matrix(NgramTable::kKey), state_->record(0), state_->shape.record_floats()},
      {&part.matrix(NgramTable::kValue), values_, width_}};
  step_.Multiply(worker, StepPhase::kEmbed, embeddings, products);
  streams_.ShareStreams(worker, StepPhase::kEmbed, [&](uint32_t row, uint32_t stream) {
    streams_.AddLastResult(row, stream, before);
    AddGated(worker, part, row, stream);
  });
  streams_.ShareStreams(worker, StepPhase::kConvolve,
                        [&](uint32_t row, uint32_t stream) { AddConvolved(worker, row, stream); });
  step_.ShareRowSlices(worker, StepPhase::kCollect, [&](uint32_t row, Slice slice) {
    states_.Keep(worker, *state_, row, slice);
  });
}

void CpuNgramTable::LookUp(int worker, uint32_t row, const Activations& embeddings) {
  static_assert(kMaxVocab <= 1 << 24, "a float holds a token exactly");
  std::fill_n(state_->record(row) + table_->channels, kStateStep,
              static_cast<float>(TokenBefore(row, 0)));
  const uint32_t dim = table_->head_dim;
  const std::span<float> all(RowOf(embeddings_, row, embeddings.cols), embeddings.cols);
  const std::span<const uint64_t> entries = EntriesOf(row);
  for (size_t i = 0; i < entries.size(); ++i) {
    disk_.Read(entries[i], std::as_writable_bytes(BufferOf(worker, dim)),
               all.subspan(i * dim, dim));
  }
  step_.moved(worker).weights += entries.size() * disk_.row_bytes();
  QuantizeRow(all, row, embeddings);
}

// The convolution's input takes the place of the key in the row's record.
void CpuNgramTable::AddGated(int worker, const BoundPart& part, uint32_t row,
                             uint32_t stream) const {
  const auto normalize = [&](std::span<const float> from, uint32_t role, std::span<float> to) {
    RmsNorm(from, part.vector(role).subspan(size_t{stream} * width_, width_), norm_eps_, to);
  };
  const std::span<float> key(RowOf(state_->record(row), stream, width_), width_);
  const std::span<float> own = BufferOf(worker, width_);
  normalize(key, NgramTable::kKeyNorm, key);
  normalize(streams_.StreamOf(row, stream), NgramTable::kStreamNorm, own);
  const float score = Dot(key, own) / std::sqrt(static_cast<float>(width_));
  const float root = std::sqrt(std::max(std::abs(score), NgramTable::kMinScore));
  std::copy_n(RowOf(values_, row, width_), width_, own.begin());
  Scale(own, SigmoidScore(score == 0.0f ? 0.0f : std::copysign(root, score)));
  Add(streams_.StreamOf(row, stream), own);
  normalize(own, NgramTable::kInputNorm, key);
}

void CpuNgramTable::AddConvolved(int worker, uint32_t row, uint32_t stream) const {
  const CpuStep::RowPlace& at = step_.place(row);
  const size_t taps = table_->taps;
  const size_t first = size_t{stream} * width_;
  std::array<const float*, kMaxTaps> inputs{};
  for (uint32_t tap = 0; tap < taps && tap * table_->order() <= at.position; ++tap) {
    inputs[taps - 1 - tap] =
        StateStaging::InputAt(*state_, at.sequence, at.position - tap * table_->order()) + first;
  }
  const std::span<float> own = BufferOf(worker, width_);
  Convolve(std::span(inputs).first(taps), std::span(taps_).subspan(first * taps, width_ * taps),
           /*bias=*/{}, /*silu=*/true, own);
  Add(streams_.StreamOf(row, stream), own);
}

}  // namespace kvasir
