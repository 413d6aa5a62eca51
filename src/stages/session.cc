#include "stages/session.h"

#include <algorithm>
#include <cstring>
#include <deque>
#include <utility>

#include "base/byte_size.h"
#include "base/clock.h"
#include "engine/loading/loaded_model.h"
#include "io/log.h"
#include "stages/support.h"

namespace kvasir {
namespace {

Status Invalid(std::string_view what) {
  return InvalidArgument("the server has sent {}; run the same Kvasir on all machines", what);
}

// The bounds are above all that the options of `kvasir serve` allow.
bool AreValid(const stages::Allocate& sizes, const KvLayout& layout) {
  constexpr uint32_t kMaxRows = 1 << 16, kMaxOthers = 1 << 17;
  const auto is_within = [](uint64_t value, uint64_t most) { return value >= 1 && value <= most; };
  return sizes.block_counts.size() == layout.group_count() &&
         std::ranges::all_of(sizes.block_counts,
                             [&](uint32_t count) { return is_within(count, kMaxKvBlocks); }) &&
         (layout.has_states() ? is_within(sizes.state_count, kMaxKvBlocks / layout.state_pieces())
                              : sizes.state_count == 0) &&
         is_within(sizes.max_rows, kMaxRows) &&
         is_within(sizes.max_sequences, std::min(stages::kMaxSequences, sizes.max_rows)) &&
         is_within(sizes.max_logits_rows, kMaxOthers) && is_within(sizes.sequence_ids, kMaxOthers);
}

// The result refers to all arguments.
BatchSequence BatchSequenceOf(const stages::Sequence& sent, std::span<const TokenId> tokens,
                              std::vector<BatchImage>& images) {
  for (const stages::Image& image : sent.images)
    images.push_back({image.begin, image.rows, image.columns});
  BatchSequence sequence;
  sequence.images = images;
  sequence.tokens = tokens.first(sent.token_count);
  sequence.start = sent.start;
  sequence.logits_begin = sent.logits_begin;
  std::ranges::copy(sent.blocks, sequence.kv.blocks.begin());
  sequence.kv.sequence = sent.id;
  sequence.kv.newest_keys_complete = sent.newest_keys_complete != 0;
  sequence.kv.state = {sent.state_at, sent.state_from, sent.state_to, sent.state_inputs};
  return sequence;
}

}  // namespace

StageSession::Answer StageSession::Handle(stages::Packet packet) {
  const stages::Message* message = &packet.message;
  if (phase_ == Phase::kNew) {
    if (const auto* hello = std::get_if<stages::Hello>(message)) return Greet(*hello);
  } else if (phase_ == Phase::kGreeted) {
    if (const auto* load = std::get_if<stages::Load>(message)) return Load(load->layers);
  } else if (phase_ == Phase::kLoaded) {
    if (const auto* sizes = std::get_if<stages::Allocate>(message)) return Allocate(*sizes);
  } else if (const auto* step = std::get_if<stages::Step>(message)) {
    return Step(*step, packet.payload);
  } else if (const auto* copy = std::get_if<stages::Copy>(message)) {
    return Copy(*copy);
  } else if (const auto* read = std::get_if<stages::Read>(message)) {
    const auto slice = SliceOf(read->slice);
    if (!slice.has_value()) return Invalid("an invalid read");
    return stages::Packet{stages::ReadResult(),
                          {reinterpret_cast<const char*>(slice->data()), slice->size()}};
  } else if (const auto* write = std::get_if<stages::Write>(message)) {
    const auto slice = SliceOf(write->slice);
    if (!slice.has_value() || slice->size() != packet.payload.size()) {
      return Invalid("an invalid write");
    }
    if (!slice->empty()) std::memcpy(slice->data(), packet.payload.data(), slice->size());
    return std::nullopt;
  }
  return Invalid("a message out of order");
}

StageSession::Answer StageSession::Greet(const stages::Hello& hello) {
  KV_ASSIGN_OR_RETURN(config_, machine_.read_config(hello.context_tokens));
  stages::Offer offer = {OutlineHashOf(machine_.file, *config_), machine_.available_bytes, 1};
  if (hello.wants_speed != 0) {
    KV_ASSIGN_OR_RETURN(offer.speed,
                        MeasureSpeed(machine_.file, *config_, machine_.loading, machine_.team));
  }
  phase_ = Phase::kGreeted;
  return stages::Packet{std::move(offer)};
}

StageSession::Answer StageSession::Load(LayerRange layers) {
  if (layers.begin < MinServerLayersOf(*config_) || layers.begin >= layers.end ||
      layers.end > config_->layer_count()) {
    return Invalid("an invalid range of layers");
  }
  KV_RETURN_IF_ERROR(CheckRoom(
      Weights::Outline(machine_.file, *config_, LowBits::kWide, layers).packed_bytes(), "weights"));
  LogLine(fmt::format("loading layers {} to {}", layers.begin, layers.end - 1));
  WeightsLoadOptions loading = machine_.loading;
  loading.layers = layers;
  KV_ASSIGN_OR_RETURN(weights_, Weights::Load(machine_.file, *config_, machine_.team, loading));
  phase_ = Phase::kLoaded;
  return std::nullopt;
}

StageSession::Answer StageSession::Allocate(const stages::Allocate& sizes) {
  const StatusOr<KvTypes> types = ParseKvTypes(sizes.kv_types);
  if (!types.ok()) return Invalid("an unknown KV type");
  layout_ = KvLayoutFor(*config_, kUnitTokens, *types);
  KV_RETURN_IF_ERROR(layout_.Validate());
  if (!AreValid(sizes, layout_)) return Invalid("an invalid memory plan");
  KV_ASSIGN_OR_RETURN(const uint64_t bytes,
                      RangeRunner::BytesFor(*config_, *weights_, layout_, sizes, machine_.team));
  KV_RETURN_IF_ERROR(CheckRoom(weights_->packed_bytes() + bytes, "weights, KV and steps"));
  KV_ASSIGN_OR_RETURN(runner_,
                      RangeRunner::Create(*config_, *weights_, layout_, sizes, machine_.team));
  phase_ = Phase::kServing;
  sizes_ = sizes;
  tokens_.resize(sizes.max_rows);
  LogLine(fmt::format("serving: weights {}, KV cache and working memory {}",
                      ShownBytes(weights_->packed_bytes()), ShownBytes(bytes)));
  return stages::Packet{stages::Ready{ToHex(KvRootOf(weights_->digest(), *config_, layout_, ""))}};
}

StageSession::Answer StageSession::Step(const stages::Step& step, std::string& rows) {
  if (step.sequences.empty() || step.sequences.size() > sizes_.max_sequences) {
    return Invalid("a step with an invalid number of sequences");
  }
  Batch batch;
  std::deque<std::vector<BatchImage>> images;
  for (const stages::Sequence& sequence : step.sequences) {
    if (!IsValid(sequence)) return Invalid("an invalid sequence");
    batch.sequences.push_back(BatchSequenceOf(sequence, tokens_, images.emplace_back()));
  }
  if (batch.row_count() > sizes_.max_rows || batch.logits_row_count() > sizes_.max_logits_rows ||
      rows.size() != size_t{batch.row_count()} * CutWidthOf(*config_) * sizeof(float)) {
    return Invalid("a step with an invalid number of rows");
  }
  const bool is_last = weights_->layers().end == config_->layer_count();
  const size_t result_bytes = size_t{batch.logits_row_count()} * config_->d_model * sizeof(float);
  std::string out(is_last ? result_bytes : rows.size(), '\0');
  const SteadyClock clock;
  const TimeUs start = clock.Now();
  runner_->cpu().RunLayers(batch, stages::FloatsOf(rows), stages::FloatsOf(out));
  return stages::Packet{stages::StepResult{static_cast<uint64_t>(clock.Now() - start)},
                        std::move(out)};
}

StageSession::Answer StageSession::Copy(const stages::Copy& copy) {
  if (!std::ranges::all_of(copy.copies, [this](const KvCopy& one) { return IsValid(one); })) {
    return Invalid("an invalid copy");
  }
  runner_->CopyKv(copy.copies);
  return std::nullopt;
}

Status StageSession::CheckRoom(uint64_t bytes, const char* purpose) const {
  if (bytes <= machine_.available_bytes) return OkStatus();
  return ResourceExhausted(
      "it needs {} for {}, but has only {}; lower the server's --kv-memory or --ctx, or give this "
      "stage fewer layers with --stage-layers",
      ShownBytes(bytes), purpose, ShownBytes(machine_.available_bytes));
}

// All that CheckBatch and the runner would stop the process for.
bool StageSession::IsValid(const stages::Sequence& sequence) const {
  const uint64_t end = uint64_t{sequence.start} + sequence.token_count;
  if (sequence.token_count == 0 || sequence.token_count > sizes_.max_rows ||
      sequence.logits_begin > sequence.token_count || end > config_->context_length ||
      sequence.blocks.size() != layout_.group_count() ||
      Index(sequence.id) >= sizes_.sequence_ids) {
    return false;
  }
  const bool is_at_border = sequence.start > 0 && sequence.start % kUnitTokens == 0;
  if (sequence.newest_keys_complete != 0 && !is_at_border) return false;
  for (uint32_t group = 0; group < layout_.group_count(); ++group) {
    const std::vector<BlockId>& blocks = sequence.blocks[group];
    if (blocks.size() != layout_.BlocksFor(static_cast<uint32_t>(end))) return false;
    for (size_t i = layout_.FirstNeeded(group, sequence.start); i < blocks.size(); ++i) {
      if (Index(blocks[i]) >= sizes_.block_counts[group]) return false;
    }
  }
  return HasValidImages(sequence) && (!layout_.has_states() || HasValidState(sequence));
}

bool StageSession::HasValidImages(const stages::Sequence& sequence) const {
  const uint32_t end = sequence.start + sequence.token_count;
  const uint32_t limit = config_->images.whole_images() ? end : config_->context_length;
  uint32_t free_from = 0;
  for (const auto& [begin, rows, columns] : sequence.images) {
    if (begin < free_from || begin >= end || rows == 0 || rows > limit - begin) return false;
    if (columns == 0 || rows % columns != 0) return false;
    free_from = begin + rows;
  }
  return sequence.images.empty() || runner_->cpu().CheckImages().ok();
}

bool StageSession::HasValidState(const stages::Sequence& sequence) const {
  const auto is_slot = [this](BlockId slot) {
    return slot == kNoBlock || Index(slot) < sizes_.state_count;
  };
  const uint32_t at = sequence.state_at, end = sequence.start + sequence.token_count;
  const std::vector<BlockId>& to = sequence.state_to;
  return at % kUnitTokens == 0 && at <= sequence.start && sequence.start - at <= kUnitTokens &&
         (at == 0) == (sequence.state_from == kNoBlock) && is_slot(sequence.state_from) &&
         to.size() == (end - 1 - at) / kUnitTokens && std::ranges::all_of(to, is_slot) &&
         (to.empty() || to.back() != kNoBlock) && sequence.state_inputs < sizes_.sequence_ids;
}

bool StageSession::IsValid(const KvCopy& copy) const {
  const uint32_t larger = std::max(copy.from, copy.to);
  switch (copy.what) {
    case KvCopy::What::kBlock:
      if (copy.group < layout_.group_count()) return larger < sizes_.block_counts[copy.group];
      return copy.group == layout_.state_group() && larger < sizes_.state_count;
    case KvCopy::What::kNewestKeys:
    case KvCopy::What::kNewestInputs:
      return larger < sizes_.sequence_ids;
  }
  return false;
}

std::optional<std::span<std::byte>> StageSession::SliceOf(const stages::SliceId& id) const {
  if (id.group >= layout_.stored_group_count()) return std::nullopt;
  const uint32_t count = id.group == layout_.state_group()
                             ? sizes_.state_count * layout_.state_pieces()
                             : sizes_.block_counts[id.group];
  if (Index(id.block) >= count) return std::nullopt;
  return runner_->SliceOf(id);
}

}  // namespace kvasir
