#include "model/gpu/head.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {
namespace {

float* FloatsOf(const gpu::Device::Memory& memory) {
  return reinterpret_cast<float*>(memory.data());
}

}  // namespace

GpuHead::GpuHead(const Weights& weights, GpuStep& step)
    : config_(step.config()),
      weights_(weights),
      step_(step),
      device_(step.device()),
      finish_(device_.Require<gpu::LogitsParams>("finish_logits")),
      list_best_(device_.Require<gpu::ListParams>("list_best")),
      wishes_(step.input().Reserve<gpu::LogitsWish>(step.limits().max_logits_rows)) {}

void GpuHead::LayOut(ScratchLayout& layout) {
  const size_t rows = step_.limits().max_logits_rows;
  const uint32_t stride = weights_.head().panel_count() * kPanelRows;
  logits_ = {layout.Take<float>(rows * stride),
             layout.Take<float>(rows * 3 * LogitsBlocks(config_.vocab_size)),
             nullptr,
             config_.vocab_size,
             stride,
             static_cast<float>(config_.logit_cap)};
  hidden_ = layout.Take<float>(rows * config_.d_model);
}

Status GpuHead::Allocate() {
  const size_t rows = step_.limits().max_logits_rows;
  KV_ASSIGN_OR_RETURN(host_logits_,
                      device_.AllocateOnHost(rows * config_.vocab_size * sizeof(float)));
  KV_ASSIGN_OR_RETURN(host_summaries_,
                      device_.AllocateOnHost(rows * 2 * logits_.blocks() * sizeof(float)));
  KV_ASSIGN_OR_RETURN(host_listed_, device_.AllocateOnHost(rows * sizeof(gpu::ListedRow)));
  KV_ASSIGN_OR_RETURN(host_hidden_, device_.AllocateOnHost(rows * config_.d_model * sizeof(float)));
  held_.reserve(rows);
  return OkStatus();
}

void GpuHead::Plan(const Batch& batch, uint32_t rows) {
  gpu::LogitsWish* const wishes = step_.input().host(wishes_);
  std::fill_n(wishes, rows, gpu::LogitsWish());
  held_.clear();
  for (const BatchSequence& sequence : batch.sequences) {
    const auto [count, temperature] = sequence.best;
    KV_CHECK_LE(count, kMaxBestLogits);
    for (uint32_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i) {
      if (!sequence.hidden_only) {
        listed(static_cast<uint32_t>(held_.size())).count = 0;
        wishes[held_.size()] = {count, count > 0 && temperature > 0 ? 1 / temperature : 0,
                                sequence.wants_log_sums ? 1U : 0U};
      }
      held_.push_back(sequence.hidden_only ? Held::kHidden
                      : count > 0          ? Held::kBest
                                           : Held::kWhole);
    }
  }
}

void GpuHead::Launch(GpuStream& stream) const {
  const GpuWeights::Stack& head = step_.weights().stack(weights_.head());
  const gpu::Activations x = step_.ActivationsFor(head, stream.rows);
  step_.Normalize(stream, weights_.output_norm(), x, static_cast<float>(config_.logit_scale),
                  hidden_);
  step_.Multiply(head, x, logits_.logits);

  const uint32_t rows = stream.rows;
  gpu::LogitsParams logits = logits_;
  logits.wishes = step_.input().device(wishes_);
  device_.Launch(finish_, {rows, gpu::DivideUp(logits.blocks(), gpu::kRowWarps), gpu::kRowWarps, 0},
                 logits);
  device_.Launch(
      list_best_, {rows, 1, gpu::kRowWarps, gpu::ListParams::kSharedBytes},
      {logits, reinterpret_cast<gpu::ListedRow*>(host_listed_.data()), FloatsOf(host_summaries_)});
}

void GpuHead::ReportAllRows(const Batch& batch, GpuStream& stream) const {
  float* const all = step_.projected();
  step_.Normalize(stream, weights_.output_norm(), {.rows = stream.rows, .columns = config_.d_model},
                  1, all);
  size_t end = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    const std::span<float> out = sequence.hidden_out;
    end += sequence.tokens.size() * config_.d_model;
    device_.Copy(out.data(), all + end - out.size(), out.size_bytes());
  }
}

// The device writes the best logits to the host by itself.
void GpuHead::Receive(const Batch& batch) {
  for (uint32_t row = 0; row < held_.size(); ++row) {
    if (held_[row] == Held::kWhole) ReceiveRow(row);
  }
  const auto wants_hidden = [](const BatchSequence& one) {
    return one.hidden_only || !one.hidden_out.empty();
  };
  if (std::ranges::none_of(batch.sequences, wants_hidden)) return;
  device_.Copy(host_hidden_.data(), hidden_, held_.size() * config_.d_model * sizeof(float));
}

void GpuHead::ReceiveRow(uint32_t row) {
  const size_t vocab = config_.vocab_size, blocks = logits_.blocks();
  device_.Copy(FloatsOf(host_logits_) + row * vocab, logits_.logits + size_t{row} * logits_.stride,
               vocab * sizeof(float));
  device_.Copy(FloatsOf(host_summaries_) + row * 2 * blocks, logits_.summaries + row * 3 * blocks,
               2 * blocks * sizeof(float));
  held_[row] = Held::kWhole;
}

void GpuHead::Finish(const Batch& batch) {
  const float* end = FloatsOf(host_hidden_);
  for (const BatchSequence& sequence : batch.sequences) {
    const size_t floats = (sequence.tokens.size() - sequence.logits_begin) * config_.d_model;
    const std::span<float> out =
        sequence.hidden_out.last(std::min(floats, sequence.hidden_out.size()));
    end += floats;
    std::copy(end - out.size(), end, out.begin());
  }
  bool waits = false;
  for (uint32_t row = 0; row < held_.size(); ++row) {
    if (held_[row] != Held::kBest || listed(row).count > 0) continue;
    ReceiveRow(row);
    waits = true;
  }
  if (waits) device_.Synchronize();
}

void GpuHead::FetchLogits(std::span<const uint32_t> rows) {
  for (const uint32_t row : rows) {
    if (held_.at(row) == Held::kBest) ReceiveRow(row);
  }
  device_.Synchronize();
}

gpu::ListedRow& GpuHead::listed(uint32_t row) const {
  return reinterpret_cast<gpu::ListedRow*>(host_listed_.data())[row];
}

LogitsRow GpuHead::SummaryOf(uint32_t row) const {
  const size_t blocks = logits_.blocks();
  const float* const maxima = FloatsOf(host_summaries_) + row * 2 * blocks;
  return {{},
          {maxima, blocks},
          {maxima + blocks, step_.input().host(wishes_)[row].wants_sums != 0 ? blocks : 0}};
}

std::span<const float> GpuHead::logits(uint32_t row) const {
  KV_CHECK(held_.at(row) == Held::kWhole);
  return {FloatsOf(host_logits_) + size_t{row} * config_.vocab_size, config_.vocab_size};
}

LogitsRow GpuHead::logits_row(uint32_t row) const {
  LogitsRow whole = SummaryOf(row);
  whole.values = logits(row);
  return whole;
}

std::optional<BestLogits> GpuHead::best_logits(uint32_t row) const {
  if (held_.at(row) != Held::kBest) return std::nullopt;
  const gpu::ListedRow& best = listed(row);
  const LogitsRow summary = SummaryOf(row);
  return BestLogits{{best.ids, best.count},
                    {best.values, best.count},
                    best.mass,
                    summary.maxima.first(summary.sums.size()),
                    summary.sums};
}

std::span<const float> GpuHead::hidden(uint32_t row) const {
  KV_CHECK(held_.at(row) == Held::kHidden);
  return {FloatsOf(host_hidden_) + size_t{row} * config_.d_model, config_.d_model};
}

}  // namespace kvasir
