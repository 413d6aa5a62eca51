#include "model/draft/draft_head.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "kernels/rows/row_ops.h"
#include "model/gpu/runner.h"
#include "model/gpu/support.h"

namespace kvasir {

HeadMemory::Options DraftHead::MemoryFor(const DraftHeadFile& file, const ModelConfig& model,
                                         uint32_t block_tokens, uint32_t block_count,
                                         uint32_t max_sequences) {
  // Always f16: one layer takes little, and its guesses then need not stop at the border of a unit.
  return {file.keeps_kv() ? std::optional(KvLayoutFor(file.config(), block_tokens)) : std::nullopt,
          block_tokens, model.d_model, block_count, max_sequences};
}

StatusOr<std::unique_ptr<DraftHead>> DraftHead::Load(const DraftHeadFile& file, const Model& model,
                                                     const HeadMemory::Options& memory_options,
                                                     const WeightsLoadOptions& loading) {
  const StepLimits& own = model.runner.limits();
  const StepLimits limits = {std::max(file.keeps_kv() ? own.max_rows : 0, own.max_sequences),
                             own.max_sequences, own.max_sequences, own.team_attention_bytes};
  KV_ASSIGN_OR_RETURN(HeadMemory memory, HeadMemory::Allocate(memory_options, model.device));
  const PackedMatrix& output = model.weights.head();
  KV_ASSIGN_OR_RETURN(DraftHeadWeights weights,
                      file.Load(model.team, limits.max_rows, IsQuantized(output.format), loading));
  std::unique_ptr<DraftHead> head(
      new DraftHead(model, std::move(weights), std::move(memory), limits));
  KV_RETURN_IF_ERROR(model.device == nullptr ? head->StartOnCpu(file.config(), limits)
                                             : head->StartOnGpu(file.config(), limits));
  return head;
}

Status DraftHead::StartOnCpu(const ModelConfig& config, const StepLimits& limits) {
  const Weights& with_output = keeps_kv() ? model_.weights : weights_.layers;
  KV_ASSIGN_OR_RETURN(logits_, GuessLogits::Create(with_output.head(), limits.max_sequences));
  const auto& kv =
      keeps_kv() ? memory_.kv() : dynamic_cast<CpuModelRunner&>(model_.runner).shared_kv_memory();
  KV_ASSIGN_OR_RETURN(runner_,
                      CpuModelRunner::Create(config, weights_.layers, kv, limits, model_.team));
  return OkStatus();
}

Status DraftHead::StartOnGpu(const ModelConfig& config, const StepLimits& limits) {
  gpu::Device& device = *model_.device;
  KV_RETURN_IF_ERROR(CheckGpuSupport(config));
  KV_ASSIGN_OR_RETURN(sent_, GpuWeights::Send(config, weights_.layers, device));
  KV_RETURN_IF_ERROR(weights_.in.MoveTo(device, limits.max_rows));
  if (weights_.out.has_value()) KV_RETURN_IF_ERROR(weights_.out->MoveTo(device, limits.max_rows));
  const PackedMatrix& output = (keeps_kv() ? model_.weights : weights_.layers).head();
  const gpu::Matrix& sent_output =
      (keeps_kv() ? *model_.sent : sent_).stack(output).matrices.front();
  KV_ASSIGN_OR_RETURN(auto projection,
                      GpuProjection::Create(output, &sent_output, limits.max_sequences, device));
  KV_ASSIGN_OR_RETURN(logits_,
                      GuessLogits::Create(output, limits.max_sequences, std::move(projection)));
  const auto& kv = keeps_kv() ? memory_.gpu_kv()
                              : dynamic_cast<GpuModelRunner&>(model_.runner).shared_kv_memory();
  KV_ASSIGN_OR_RETURN(runner_,
                      GpuModelRunner::Create({config, weights_.layers, sent_, device}, kv, limits));
  weights_.layers.KeepEmbeddingOnly();
  return OkStatus();
}

DraftHead::DraftHead(const Model& model, DraftHeadWeights weights, HeadMemory memory,
                     const StepLimits& limits)
    : model_(model),
      width_(model.runner.config().d_model),
      weights_(std::move(weights)),
      memory_(std::move(memory)),
      no_tokens_(limits.max_rows),
      states_(size_t{model.runner.limits().max_rows} * width_),
      knew_state_(limits.max_sequences),
      own_states_(size_t{memory_.options().max_sequences} * width_),
      tables_(keeps_kv() ? memory_.options().max_sequences : 0) {
  totals_ = model.runner.totals();
  step_.sequences.reserve(limits.max_sequences);
  for (Rows* rows : {&slots_, &round_}) {
    rows->batch.sequences.reserve(limits.max_sequences);
    rows->embedded.reserve(limits.max_sequences);
    rows->inputs.reserve(limits.max_rows);
  }
  const uint32_t blocks =
      std::min(memory_.options().block_count,
               model.runner.kv_layout().BlocksFor(model.runner.config().context_length));
  for (std::vector<BlockId>& table : tables_) table.reserve(blocks + HeadMemory::kGuessBlocks);
}

// Rows of the head.

BatchSequence& DraftHead::Rows::Add(std::span<const TokenId> tokens, uint32_t start) {
  embedded.push_back({start, static_cast<uint32_t>(tokens.size())});
  BatchSequence& sequence = batch.sequences.emplace_back();
  sequence.tokens = tokens;
  sequence.start = start;
  sequence.hidden_only = true;
  return sequence;
}

void DraftHead::Rows::Clear() {
  batch.sequences.clear();
  embedded.clear();
  inputs.clear();
}

void DraftHead::Join(const Input& input, std::span<float> joined) const {
  const std::span<float> embedding = joined.first(width_);
  const std::span<float> state = joined.last(width_);
  UnpackRow(model_.weights.token_embedding(), static_cast<uint32_t>(Index(input.token)), embedding);
  Scale(embedding, static_cast<float>(config().embedding_scale));
  std::fill(std::copy(input.state.begin(), input.state.end(), state.begin()), state.end(), 0.0f);
  if (weights_.embedding_norm.empty()) return;
  RmsNorm(embedding, weights_.embedding_norm, config().norm_eps, embedding);
  if (!input.state.empty()) RmsNorm(state, weights_.hidden_norm, config().norm_eps, state);
}

// The runner gets the projected inputs in place of embeddings, as it gets the rows of an image.
void DraftHead::Embed(Rows& rows) const {
  weights_.in.Apply(model_.team, static_cast<uint32_t>(rows.inputs.size()),
                    [&](uint32_t row, std::span<float> joined) { Join(rows.inputs[row], joined); });
  size_t row = 0;
  for (size_t i = 0; i < rows.embedded.size(); ++i) {
    BatchImage& own = rows.embedded[i];
    own.values = weights_.in.results(row, own.rows);
    rows.batch.sequences[i].images = {&own, 1};
    row += own.rows;
  }
}

// `before` is the hidden state before the tokens, and `states` are theirs.
void DraftHead::AddSlots(const KvView& view, uint32_t start, std::span<const TokenId> tokens,
                         std::span<const float> before, std::span<const float> states) {
  BatchSequence& sequence = slots_.Add(std::span(no_tokens_).first(tokens.size()), start);
  sequence.logits_begin = static_cast<uint32_t>(tokens.size());
  sequence.kv.blocks[0] = view.blocks[0];
  sequence.kv.sequence = view.sequence;
  for (size_t i = 0; i < tokens.size(); ++i) {
    slots_.inputs.push_back(
        {tokens[i], i == 0 ? before : states.subspan((i - 1) * width_, width_)});
  }
}

void DraftHead::KeepSlots() {
  Embed(slots_);
  runner_->KeepFirstKv(slots_.batch);
  slots_.Clear();
}

// Following the model.

void DraftHead::Run(const Batch& batch) {
  step_.sequences = batch.sequences;
  std::span<float> room = states_;
  for (BatchSequence& sequence : step_.sequences) {
    // An assistant lets the model drop the other rows early, which spares the layers that share KV.
    const size_t rows = sequence.tokens.size() - (keeps_kv() ? 0 : sequence.logits_begin);
    sequence.hidden_out = room.first(rows * width_);
    room = room.subspan(rows * width_);
  }
  model_.runner.Run(step_);
  totals_ = model_.runner.totals();
  // The slots of wrong guesses are written too. A later step overwrites them, as the model's.
  for (size_t i = 0; keeps_kv() && i < step_.sequences.size(); ++i) {
    const BatchSequence& sequence = step_.sequences[i];
    const std::span<const float> before =
        sequence.start == 0 ? std::span<const float>()
                            : memory_.StateAt(sequence.kv, sequence.start - 1, /*is_own=*/false);
    knew_state_[i] = sequence.start == 0 || !before.empty();
    AddSlots(sequence.kv, sequence.start, sequence.tokens, before, sequence.hidden_out);
  }
  if (!slots_.inputs.empty()) KeepSlots();
  for (size_t i = 0; i < step_.sequences.size(); ++i) {
    const BatchSequence& sequence = step_.sequences[i];
    memory_.Add(sequence.kv, sequence.start + (keeps_kv() ? 0 : sequence.logits_begin),
                sequence.hidden_out, knew_state_[i] != 0);
  }
}

void DraftHead::CopyKv(std::span<const KvCopy> copies) {
  model_.runner.CopyKv(copies);
  for (const KvCopy& copy : copies) {
    if (copy.what != KvCopy::What::kBlock || copy.group != 0) continue;
    memory_.Copy(BlockId{copy.from}, BlockId{copy.to});
  }
}

void DraftHead::ShrinkKv(const KvShrink& shrink) {
  model_.runner.ShrinkKv(shrink);
  if (shrink.pool == 0 && keeps_kv()) memory_.Shrink(shrink);
}

void DraftHead::WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) {
  model_.runner.WriteKv(group, block, from);
  if (group == 0) memory_.Forget(block);
}

// Guessing.

bool DraftHead::CanGuess(const KvView& view, uint32_t computed) const {
  const KvLayout& layout = kv_layout();
  if (memory_.StateAt(view, computed - 1, /*is_own=*/true).empty()) return false;
  if (keeps_kv()) {
    const uint32_t slots = computed % layout.block_tokens;
    return slots == 0 ||
           memory_.block(view.blocks[0][computed / layout.block_tokens]).slots >= slots;
  }
  // The cache keeps the window of the next token, which begins one later than the assistant's.
  for (uint32_t group = 0; group < layout.group_count(); ++group) {
    if (view.blocks[group][layout.FirstNeeded(group, computed - 1)] == kNoBlock) return false;
  }
  return true;
}

// Lists the full blocks that the head has, then those for the guesses. The model's next block may not
// be reserved yet, and its last one may be shared, so the guesses continue in a copy.
void DraftHead::ListBlocks(const KvView& view, std::span<const TokenId> known) {
  const uint32_t block_tokens = kv_layout().block_tokens;
  std::vector<BlockId>& table = tables_[Index(view.sequence)];
  table.clear();
  for (uint32_t start = 0; start + 1 < known.size(); start += block_tokens) {
    const BlockId id = view.blocks[0][start / block_tokens];
    // A store may have delivered the block before this one only after the sequence had gone on.
    if (memory_.block(id).lacks_state && memory_.IsFull(view.blocks[0][start / block_tokens - 1])) {
      AddSlots(view, start, known.subspan(start, 1),
               memory_.StateAt(view, start - 1, /*is_own=*/false), {});
      KeepSlots();
      memory_.block(id).lacks_state = false;
    }
    if (start + block_tokens < known.size()) {
      if (memory_.IsFull(id)) table.push_back(id);
    } else {
      const KvCopy copy = {KvCopy::What::kBlock, 0, Index(id),
                           Index(memory_.GuessBlock(view.sequence, 0))};
      runner_->CopyKv({&copy, 1});
    }
  }
  for (uint32_t i = 0; i < HeadMemory::kGuessBlocks; ++i) {
    table.push_back(memory_.GuessBlock(view.sequence, i));
  }
}

uint32_t DraftHead::AddGuess(const KvView& view, std::span<const TokenId> known,
                             std::span<const TokenId> guesses) {
  KV_CHECK_LT(guesses.size(), HeadMemory::kNewestStates);
  const auto computed = static_cast<uint32_t>(known.size()) - 1;
  const std::span<const TokenId> one_row = std::span(no_tokens_).first(1);
  logits_.Include(known);
  round_.inputs.push_back(
      guesses.empty() ? Input{known.back(), memory_.StateAt(view, computed - 1, /*is_own=*/true)}
                      : Input{guesses.back(), OwnState(view.sequence)});
  if (!keeps_kv()) {
    // All guesses of an assistant turn as the last known token does, and see the tokens before it.
    BatchSequence& sequence = round_.Add(one_row, computed - 1);
    sequence.angle_offset = 1;
    sequence.kv = {view.blocks, view.sequence};
    return 0;
  }
  if (guesses.empty()) ListBlocks(view, known);
  const std::vector<BlockId>& table = tables_[Index(view.sequence)];
  const uint32_t block_tokens = kv_layout().block_tokens;
  const auto lacking =
      static_cast<uint32_t>(computed / block_tokens + HeadMemory::kGuessBlocks - table.size());
  BatchSequence& sequence = round_.Add(
      one_row, computed + static_cast<uint32_t>(guesses.size()) - lacking * block_tokens);
  sequence.angle_offset = lacking * block_tokens;
  sequence.kv = {{table}, view.sequence};
  return lacking;
}

uint32_t DraftHead::Guess() {
  const auto rows = static_cast<uint32_t>(round_.inputs.size());
  if (rows == 0) return 0;
  Embed(round_);
  runner_->Run(round_.batch);
  const auto copy_hidden = [&](uint32_t row, std::span<float> to) {
    std::ranges::copy(runner_->hidden(row), to.begin());
  };
  if (weights_.out.has_value()) weights_.out->Apply(model_.team, rows, copy_hidden);
  for (uint32_t row = 0; row < rows; ++row) {
    copy_hidden(row, logits_.input(row));
    std::ranges::copy(
        weights_.out.has_value() ? weights_.out->results(row, 1) : runner_->hidden(row),
        OwnState(round_.batch.sequences[row].kv.sequence).begin());
  }
  logits_.Compute(model_.team, rows);
  round_.Clear();
  return rows;
}

}  // namespace kvasir
