#include "model/gpu/head.h"

#include <algorithm>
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
  const size_t most = std::min<size_t>(gpu::LargestLogits::kCapacity / 3, LogitsBlocks(vocab_size));
  return sequence.largest_only <= most ? sequence.largest_only : 0;
}

}  // namespace

GpuHead::GpuHead(const Weights& weights, GpuStep& step)
    : config_(step.config()),
      weights_(weights),
      step_(step),
      device_(step.device()),
      finish_(device_.Require<gpu::LogitsParams>("finish_logits")),
      find_largest_(device_.Require<gpu::LargestParams>("find_largest")),
      wanted_(step.input().Reserve<uint32_t>(step.limits().max_logits_rows)) {}

void GpuHead::LayOut(ScratchLayout& layout) {
  const size_t rows = step_.limits().max_logits_rows;
  const uint32_t stride = weights_.head().panel_count() * kPanelRows;
  logits_ = {layout.Take<float>(rows * stride),
             layout.Take<float>(rows * LogitsBlocks(config_.vocab_size)), config_.vocab_size,
             stride, static_cast<float>(config_.logit_cap)};
  hidden_ = layout.Take<float>(rows * config_.d_model);
}

Status GpuHead::Allocate() {
  const size_t rows = step_.limits().max_logits_rows;
  KV_ASSIGN_OR_RETURN(host_logits_,
                      device_.AllocateOnHost(rows * config_.vocab_size * sizeof(float)));
  KV_ASSIGN_OR_RETURN(host_maxima_, device_.AllocateOnHost(rows * LogitsBlocks(config_.vocab_size) *
                                                           sizeof(float)));
  KV_ASSIGN_OR_RETURN(host_largest_, device_.AllocateOnHost(rows * sizeof(gpu::LargestLogits)));
  KV_ASSIGN_OR_RETURN(host_hidden_, device_.AllocateOnHost(rows * config_.d_model * sizeof(float)));
  is_hidden_.reserve(rows);
  contents_.resize(rows);
  for (RowContent& content : contents_) content.largest.reserve(gpu::LargestLogits::kCapacity);
  return OkStatus();
}

void GpuHead::Plan(const Batch& batch, uint32_t rows) {
  uint32_t* const wanted = step_.input().host(wanted_);
  std::fill_n(wanted, rows, 0);
  is_hidden_.clear();
  for (const BatchSequence& sequence : batch.sequences) {
    for (uint32_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i) {
      if (!sequence.hidden_only)
        wanted[is_hidden_.size()] = LargestOnly(sequence, config_.vocab_size);
      is_hidden_.push_back(sequence.hidden_only);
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
  const auto blocks = static_cast<uint32_t>(LogitsBlocks(config_.vocab_size));
  device_.Launch(finish_, {rows, gpu::DivideUp(blocks, gpu::kRowWarps), gpu::kRowWarps, 0},
                 logits_);
  const gpu::LargestParams params = {logits_, step_.input().device(wanted_),
                                     reinterpret_cast<gpu::LargestLogits*>(host_largest_.data()),
                                     FloatsOf(host_logits_), FloatsOf(host_maxima_)};
  device_.Launch(find_largest_, {rows, 1, gpu::kRowWarps, params.shared_bytes()}, params);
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

// The device writes the largest logits to the host by itself.
void GpuHead::Receive(const Batch& batch) {
  for (uint32_t row = 0; row < is_hidden_.size(); ++row) {
    if (!is_hidden_[row] && step_.input().host(wanted_)[row] == 0) ReceiveRow(row);
  }
  const auto wants_hidden = [](const BatchSequence& one) {
    return one.hidden_only || !one.hidden_out.empty();
  };
  if (std::ranges::none_of(batch.sequences, wants_hidden)) return;
  device_.Copy(host_hidden_.data(), hidden_, is_hidden_.size() * config_.d_model * sizeof(float));
}

void GpuHead::ReceiveRow(uint32_t row) {
  const size_t vocab = config_.vocab_size;
  const size_t blocks = LogitsBlocks(vocab);
  device_.Copy(FloatsOf(host_logits_) + row * vocab, logits_.logits + size_t{row} * logits_.stride,
               vocab * sizeof(float));
  device_.Copy(FloatsOf(host_maxima_) + row * blocks, logits_.maxima + row * blocks,
               blocks * sizeof(float));
  contents_[row].is_whole = true;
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
  for (uint32_t row = 0; row < is_hidden_.size(); ++row) {
    if (step_.input().host(wanted_)[row] > 0) SetLargest(row);
  }
}

// Puts the largest logits, which the device has listed, into their row.
void GpuHead::SetLargest(uint32_t row) {
  const auto& found = reinterpret_cast<const gpu::LargestLogits*>(host_largest_.data())[row];
  if (found.count > gpu::LargestLogits::kCapacity) {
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
  for (const auto [index, value] : std::span(found.entries, found.count)) {
    largest.push_back(index);
    values[index] = value;
    float& maximum = maxima[index / kLogitsBlock];
    maximum = value > maximum ? value : maximum;
  }
}

std::span<const float> GpuHead::logits(uint32_t row) const {
  KV_CHECK(!is_hidden_.at(row));
  return {FloatsOf(host_logits_) + size_t{row} * config_.vocab_size, config_.vocab_size};
}

LogitsRow GpuHead::logits_row(uint32_t row) const {
  const size_t blocks = LogitsBlocks(config_.vocab_size);
  return {logits(row), {FloatsOf(host_maxima_) + row * blocks, blocks}, {}};
}

LogitsRow GpuHead::AllLogits(uint32_t row) {
  if (!contents_[row].is_whole) {
    ReceiveRow(row);
    device_.Synchronize();
  }
  return logits_row(row);
}

std::span<const float> GpuHead::hidden(uint32_t row) const {
  KV_CHECK(is_hidden_.at(row));
  return {FloatsOf(host_hidden_) + size_t{row} * config_.d_model, config_.d_model};
}

}  // namespace kvasir
