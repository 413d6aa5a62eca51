#include "model/draft/guess_logits.h"

#include <algorithm>
#include <cmath>

#include "model/scratch_layout.h"

namespace kvasir {

StatusOr<GuessLogits> GuessLogits::Create(const PackedMatrix& matrix, uint32_t max_rows,
                                          std::unique_ptr<GpuProjection> gpu) {
  GuessLogits made;
  made.matrix_ = matrix;
  made.stride_ = gpu != nullptr ? gpu->stride() : matrix.rows;
  made.included_.resize(matrix.panel_count());
  made.ForgetTexts();
  const auto lay_out = [&] {
    ScratchLayout scratch(made.buffer_.data(), /*alignment=*/64);
    made.inputs_ =
        gpu != nullptr ? gpu->inputs() : scratch.Take<float>(size_t{max_rows} * matrix.cols);
    made.quantized_ = scratch.Take<std::byte>(ActivationBytes(max_rows, matrix.cols));
    made.logits_ =
        gpu != nullptr ? gpu->results() : scratch.Take<float>(size_t{max_rows} * matrix.rows);
    made.maxima_ = scratch.Take<float>(max_rows * LogitsBlocks(matrix.rows));
    made.sums_ = scratch.Take<float>(max_rows * LogitsBlocks(matrix.rows));
    return scratch.used();
  };
  KV_ASSIGN_OR_RETURN(made.buffer_, HugeBuffer::Allocate(lay_out()));
  lay_out();
  made.gpu_ = std::move(gpu);
  return made;
}

void GuessLogits::ForgetTexts() {
  for (size_t panel = 0; panel < included_.size(); ++panel) {
    included_[panel] =
        panel < kFirstTokens / kPanelRows || included_.size() - panel <= kLastTokens / kPanelRows;
  }
}

void GuessLogits::Include(std::span<const TokenId> text) {
  for (const TokenId token : text.last(std::min<size_t>(text.size(), kNewestTokens))) {
    included_[static_cast<size_t>(Index(token)) / kPanelRows] = 1;
  }
}

void GuessLogits::Compute(WorkerTeam& team, uint32_t rows) {
  const Activations activations = {rows, matrix_.cols, inputs_, quantized_};
  if (gpu_ != nullptr) gpu_->Apply(rows);
  for (uint32_t r = 0; r < rows && gpu_ == nullptr; ++r) QuantizeRow(input(r), r, activations);
  team.RunElastic([&](int) {
    team.For(static_cast<uint32_t>(LogitsBlocks(matrix_.rows)), 1, [&](uint32_t block, uint32_t) {
      if (gpu_ == nullptr) ComputeBlock(activations, block);
      SummarizeBlock(rows, block);
    });
  });
  ForgetTexts();
}

void GuessLogits::ComputeBlock(const Activations& input, uint32_t block) const {
  const size_t vocab = matrix_.rows;
  const size_t first = size_t{block} * kLogitsBlock;
  const size_t size = std::min<size_t>(kLogitsBlock, vocab - first);
  for (size_t r = 0; r < input.rows; ++r) std::fill_n(logits_ + r * vocab + first, size, -INFINITY);
  const uint8_t* const panels = included_.data();
  const uint8_t* const end = panels + (first + size + kPanelRows - 1) / kPanelRows;
  for (const uint8_t* from = std::find(panels + first / kPanelRows, end, 1); from != end;) {
    const uint8_t* const to = std::find(from, end, 0);
    MatMulPanels(matrix_, input, static_cast<uint32_t>(from - panels),
                 static_cast<uint32_t>(to - panels), Store::kAssign, logits_, vocab);
    from = std::find(to, end, 1);
  }
}

void GuessLogits::SummarizeBlock(uint32_t rows, uint32_t block) const {
  const size_t first = size_t{block} * kLogitsBlock;
  const size_t size = std::min<size_t>(kLogitsBlock, matrix_.rows - first);
  for (size_t r = 0; r < rows; ++r) {
    const size_t at = r * LogitsBlocks(matrix_.rows) + block;
    SummarizeBlocks({logits_ + r * stride_ + first, size}, {maxima_ + at, 1}, {sums_ + at, 1});
  }
}

LogitsRow GuessLogits::row(uint32_t row) const {
  const size_t blocks = LogitsBlocks(matrix_.rows);
  return {{logits_ + row * stride_, matrix_.rows},
          {maxima_ + row * blocks, blocks},
          {sums_ + row * blocks, blocks}};
}

}  // namespace kvasir
