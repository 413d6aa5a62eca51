#include "model/gpu/head.h"

#include <algorithm>
#include <bit>
#include <limits>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr float kMinusInfinity = -std::numeric_limits<float>::infinity();

float* FloatsOf(const gpu::Device::Memory& memory) {
  return reinterpret_cast<float*>(memory.data());
}

// The number of largest logits that the device looks for; 0 if the whole row is sent.
uint32_t LargestOnly(const BatchSequence& sequence, uint32_t vocab_size) {
  if (sequence.may_read_all) return 0;  // Fetching the row later would be a second wait.
  // The device lists more than that, often twice as many; all of them if there are too few blocks.
  const size_t most = std::min<size_t>(gpu::kMostFound / 3, LogitsBlocks(vocab_size));
  return sequence.largest_only <= most ? sequence.largest_only : 0;
}

}  // namespace

GpuHead::Scratch GpuHead::LayOut(const ModelConfig& config, const StepLimits& limits,
                                 ScratchLayout& layout) {
  const size_t rows = limits.max_logits_rows;
  return {.logits = layout.Take<float>(rows * config.vocab_size),
          .maxima = layout.Take<float>(rows * LogitsBlocks(config.vocab_size)),
          .found = layout.Take<int32_t>(rows * gpu::kFoundNumbers),
          .hidden = layout.Take<float>(rows * config.d_model)};
}

Status GpuHead::AllocateOnHost(size_t max_rows) {
  KV_ASSIGN_OR_RETURN(host_logits_,
                      device_.AllocateOnHost(max_rows * config_.vocab_size * sizeof(float)));
  KV_ASSIGN_OR_RETURN(
      host_maxima_,
      device_.AllocateOnHost(max_rows * LogitsBlocks(config_.vocab_size) * sizeof(float)));
  KV_ASSIGN_OR_RETURN(host_found_,
                      device_.AllocateOnHost(max_rows * gpu::kFoundNumbers * sizeof(int32_t)));
  KV_ASSIGN_OR_RETURN(host_hidden_,
                      device_.AllocateOnHost(max_rows * config_.d_model * sizeof(float)));
  slots_.reserve(max_rows);
  contents_.resize(max_rows);
  for (RowContent& content : contents_) content.largest.reserve(gpu::kMostFound);
  return OkStatus();
}

void GpuHead::Plan(const Batch& batch) {
  uint32_t* const sources = step_.HostNumbers<uint32_t>(0);
  slots_.resize(batch.logits_row_count());
  rows_ = hidden_rows_ = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    if (sequence.hidden_only) hidden_rows_ += sequence.tokens.size() - sequence.logits_begin;
  }
  uint32_t next_hidden = static_cast<uint32_t>(slots_.size()) - hidden_rows_;
  uint32_t row = 0, logits_row = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    for (uint32_t i = 0; i < sequence.tokens.size(); ++i, ++row) {
      if (i < sequence.logits_begin) continue;
      const uint32_t slot = sequence.hidden_only ? next_hidden++ : rows_++;
      slots_[logits_row++] = slot;
      sources[slot] = row;
      Wanted()[slot] = LargestOnly(sequence, config_.vocab_size);
    }
  }
}

void GpuHead::LaunchHidden(const BoundPart& last) {
  if (hidden_rows_ == 0) return;
  gpu::NormalizeParams normalize = step_.Normalizing(&last, weights_.output_norm());
  normalize.sources = step_.Numbers<uint32_t>(0) + rows_;
  normalize.hidden = scratch_.hidden;
  device_.Launch(gpu::KernelId::normalize, hidden_rows_, 1, normalize);
}

void GpuHead::Launch(uint32_t rows, const BoundPart& last) {
  gpu::NormalizeParams normalize = step_.Normalizing(&last, weights_.output_norm());
  normalize.sources = step_.Numbers<uint32_t>(0);
  normalize.scale = static_cast<float>(config_.logit_scale);
  device_.Launch(gpu::KernelId::normalize, rows, 1, normalize);
  const GpuStep::Product product{&weights_.head(), scratch_.logits, config_.vocab_size};
  step_.Multiply(rows, /*add=*/false, {&product, 1});
  gpu::LogitsParams finish = {};
  finish.logits = scratch_.logits;
  finish.maxima = scratch_.maxima;
  finish.vocab = config_.vocab_size;
  finish.cap = static_cast<float>(config_.logit_cap);
  const uint32_t blocks = static_cast<uint32_t>(LogitsBlocks(config_.vocab_size));
  device_.Launch(gpu::KernelId::finish_logits, rows, gpu::DivideUp(blocks, gpu::kRowWarps), finish);
  device_.Launch(
      gpu::KernelId::find_largest, rows, 1,
      gpu::LargestParams{scratch_.logits, scratch_.maxima,
                         step_.Numbers<uint32_t>(step_.input().wanted), scratch_.found,
                         FloatsOf(host_logits_), FloatsOf(host_maxima_), config_.vocab_size});
}

// Queues copies of the logits that the caller may read: whole rows, or only the largest.
void GpuHead::Receive() {
  for (uint32_t row = 0; row < rows_; ++row) {
    if (Wanted()[row] == 0) ReceiveRow(row);
  }
  device_.Copy(host_found_.data(), scratch_.found, rows_ * gpu::kFoundNumbers * sizeof(int32_t));
  if (hidden_rows_ == 0) return;
  device_.Copy(host_hidden_.data(), scratch_.hidden,
               size_t{hidden_rows_} * config_.d_model * sizeof(float));
}

void GpuHead::ReceiveRow(uint32_t row) {
  const size_t vocab = config_.vocab_size;
  const size_t blocks = LogitsBlocks(vocab);
  device_.Copy(FloatsOf(host_logits_) + row * vocab, scratch_.logits + row * vocab,
               vocab * sizeof(float));
  device_.Copy(FloatsOf(host_maxima_) + row * blocks, scratch_.maxima + row * blocks,
               blocks * sizeof(float));
  contents_[row].is_whole = true;
}

void GpuHead::Finish() {
  for (uint32_t row = 0; row < rows_; ++row) {
    if (Wanted()[row] > 0) SetLargest(row);
  }
}

// Puts the largest logits, which the device has listed, into their row.
void GpuHead::SetLargest(uint32_t row) {
  const int32_t* const found =
      reinterpret_cast<const int32_t*>(host_found_.data()) + size_t{row} * gpu::kFoundNumbers;
  if (found[0] > static_cast<int32_t>(gpu::kMostFound)) {
    contents_[row].is_whole = true;  // The kernel has sent all of it.
    return;
  }
  float* const values = FloatsOf(host_logits_) + size_t{row} * config_.vocab_size;
  float* const maxima = FloatsOf(host_maxima_) + row * LogitsBlocks(config_.vocab_size);
  if (std::exchange(contents_[row].is_whole, false)) {
    std::fill_n(values, config_.vocab_size, kMinusInfinity);
    std::fill_n(maxima, LogitsBlocks(config_.vocab_size), kMinusInfinity);
  }
  std::vector<uint32_t>& largest = contents_[row].largest;
  for (const uint32_t index : largest) {
    values[index] = maxima[index / kLogitsBlock] = kMinusInfinity;
  }
  largest.clear();
  for (int32_t i = 0; i < found[0]; ++i) {
    const uint32_t index = static_cast<uint32_t>(found[1 + 2 * i]);
    const float value = std::bit_cast<float>(found[2 + 2 * i]);
    largest.push_back(index);
    values[index] = value;
    float& maximum = maxima[index / kLogitsBlock];
    maximum = value > maximum ? value : maximum;
  }
}

uint32_t GpuHead::SlotOf(uint32_t row) const {
  KV_CHECK_LT(slots_.at(row), rows_);
  return slots_[row];
}

std::span<const float> GpuHead::logits(uint32_t row) const {
  return {FloatsOf(host_logits_) + size_t{SlotOf(row)} * config_.vocab_size, config_.vocab_size};
}

LogitsRow GpuHead::logits_row(uint32_t row) const {
  const size_t blocks = LogitsBlocks(config_.vocab_size);
  const float* const maxima = FloatsOf(host_maxima_) + SlotOf(row) * blocks;
  return {logits(row), {maxima, blocks}, {}};
}

LogitsRow GpuHead::AllLogits(uint32_t row) {
  if (!contents_[SlotOf(row)].is_whole) {
    ReceiveRow(SlotOf(row));
    device_.Synchronize();
  }
  return logits_row(row);
}

std::span<const float> GpuHead::hidden(uint32_t row) const {
  KV_CHECK_GE(slots_.at(row), rows_);
  return {FloatsOf(host_hidden_) + size_t{slots_[row] - rows_} * config_.d_model, config_.d_model};
}

}  // namespace kvasir
