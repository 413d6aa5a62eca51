#include "model/cpu/head.h"

#include <algorithm>
#include <cstring>

#include "base/check.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

CpuHead::CpuHead(const ModelConfig& config, const Weights& weights, CpuStep& step,
                 CpuStream& stream)
    : config_(config), weights_(weights), step_(step), stream_(stream) {
  slots_.reserve(step.limits().max_logits_rows);
  sums_wanted_.reserve(step.limits().max_logits_rows);
}

void CpuHead::LayOut(ScratchLayout& scratch) {
  const size_t rows = weights_.layers().has_head() ? step_.limits().max_logits_rows : 0;
  logits_ = scratch.Take<float>(rows * config_.vocab_size);
  maxima_ = scratch.Take<float>(rows * LogitsBlocks(config_.vocab_size));
  sums_ = scratch.Take<float>(rows * LogitsBlocks(config_.vocab_size));
  hidden_ = scratch.Take<float>(rows * config_.d_model);
}

void CpuHead::Plan() {
  slots_.clear();
  sums_wanted_.clear();
  for (const BatchSequence& sequence : step_.batch().sequences) {
    for (size_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i) {
      slots_.push_back(sequence.hidden_only ? kHiddenOnly : projected_rows());
      if (sequence.hidden_only) continue;
      sums_wanted_.push_back(sequence.wants_log_sums ? 1 : 0);
    }
  }
}

void CpuHead::Report(uint32_t row, std::span<const float> hidden) const {
  const BatchSequence& sequence = step_.sequence(row);
  const size_t from_end =
      (sequence.start + sequence.tokens.size() - step_.place(row).position) * hidden.size();
  if (from_end > sequence.hidden_out.size()) return;
  std::copy(hidden.begin(), hidden.end(), sequence.hidden_out.last(from_end).begin());
}

void CpuHead::ReportOtherRows(int worker, const BoundPart& last) {
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      if (step_.place(row).needs_logits) continue;
      Report(row, stream_.NormalizeRow(worker, row, &last, weights_.output_norm()));
    }
  };
  if (!step_.redundant()) return step_.ShareRows(worker, StepPhase::kHead, step_.rows(), body);
  if (worker == 0) body(0, step_.rows());
}

void CpuHead::Run(int worker, const BoundPart* last) {
  const uint32_t rows = step_.logits_rows();
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      const std::span<float> normed =
          stream_.NormalizeRow(worker, step_.logits_sources()[i], last, weights_.output_norm());
      // With few rows, every worker computes all of them.
      const bool writes = !step_.redundant() || worker == 0;
      if (writes) Report(step_.logits_sources()[i], normed);
      if (slots_[i] == kHiddenOnly) {
        if (!writes) continue;
        std::memcpy(RowOf(hidden_, i, config_.d_model), normed.data(), normed.size_bytes());
        continue;
      }
      if (config_.logit_scale != 1.0) Scale(normed, static_cast<float>(config_.logit_scale));
      stream_.SetNormed(worker, slots_[i], projected_rows(), normed);
    }
  };
  if (step_.redundant()) {
    body(0, rows);
  } else {
    step_.ShareRows(worker, StepPhase::kHead, rows, body);
  }
  if (projected_rows() == 0) return step_.EndWork(worker, StepPhase::kHead);
  ProjectAll(worker, stream_.Normed(worker, projected_rows()));
  step_.EndPhase(worker, StepPhase::kHead);
}

void CpuHead::ProjectAll(int worker, const Activations& input) {
  const Slice node = step_.team().NodeOf(worker);
  const Slice blocks = node.Of(static_cast<uint32_t>(LogitsBlocks(config_.vocab_size)));
  const uint32_t grain = std::clamp(blocks.size() / (node.size() * 16), 1u, 2u);
  step_.team().ClaimAmong(node, worker, WorkerTeam::Help::kAll, blocks.size(), grain,
                          [&](uint32_t begin, uint32_t end) {
                            ProjectBlocks(worker, input, blocks.begin + begin, blocks.begin + end);
                          });
}

// Blocks of logits, and their summaries while they lie in the nearest cache.
void CpuHead::ProjectBlocks(int worker, const Activations& input, uint32_t begin, uint32_t end) {
  constexpr uint32_t kPanels = kLogitsBlock / kPanelRows;
  static_assert(kLogitsBlock % kPanelRows == 0);
  const PackedMatrix& head = weights_.head();
  const uint32_t vocab = config_.vocab_size;
  const uint32_t panel_end = std::min(end * kPanels, head.panel_count());
  MatMulPanels(head, input, begin * kPanels, panel_end, Store::kAssign, logits_, vocab);
  step_.moved(worker).weights +=
      (panel_end - begin * kPanels) * PackedPanelBytes(head) * RowBlocks(input.rows, input.cols);
  const size_t first = begin * kLogitsBlock;
  const size_t size = std::min<size_t>(end * kLogitsBlock, vocab) - first;
  const size_t row_blocks = LogitsBlocks(vocab);
  for (uint32_t row = 0; row < input.rows; ++row) {
    const size_t at = row * row_blocks + begin;
    const std::span<float> values(RowOf(logits_, row, vocab) + first, size);
    if (config_.logit_cap != 0.0) SoftCap(values, static_cast<float>(config_.logit_cap));
    SummarizeBlocks(values, {maxima_ + at, end - begin},
                    {sums_ + at, sums_wanted_[row] != 0 ? end - begin : size_t{0}});
  }
}

uint32_t CpuHead::SlotOf(uint32_t row) const {
  KV_CHECK_LT(row, step_.logits_rows());
  KV_CHECK(slots_[row] != kHiddenOnly);
  return slots_[row];
}

std::span<const float> CpuHead::logits(uint32_t row) const {
  return {RowOf(logits_, SlotOf(row), config_.vocab_size), config_.vocab_size};
}

LogitsRow CpuHead::logits_row(uint32_t row) const {
  const std::span<const float> values = logits(row);
  const size_t blocks = LogitsBlocks(config_.vocab_size);
  const uint32_t slot = SlotOf(row);
  const std::span<const float> sums(sums_ + slot * blocks, blocks);
  return {values,
          {maxima_ + slot * blocks, blocks},
          sums_wanted_[slot] != 0 ? sums : std::span<const float>()};
}

std::span<const float> CpuHead::hidden(uint32_t row) const {
  KV_CHECK_LT(row, step_.logits_rows());
  KV_CHECK(slots_[row] == kHiddenOnly);
  return {RowOf(hidden_, row, config_.d_model), config_.d_model};
}

}  // namespace kvasir
