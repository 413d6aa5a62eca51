#include "model/testing/fake_runner.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cstring>
#include <optional>
#include <utility>

#include "base/check.h"
#include "base/rng.h"
#include "kernels/attention/attention.h"
#include "model/image_rows.h"

namespace kvasir {
namespace {

constexpr uint32_t kHeadDim = 16;
constexpr uint64_t kBeforeFirst = 0x6b76617369720001ull;

uint64_t NextDigest(uint64_t before, TokenId token) {
  return Mix64(before ^ (static_cast<uint64_t>(Index(token)) + 1) * 0x9E3779B97F4A7C15ull);
}

uint64_t Fold(uint64_t seen, uint64_t digest) { return Mix64(seen ^ digest) + 1; }

// The first channels of a slot's V row, and the same channels of its K column.
struct Slot {
  uint16_t* v;
  uint16_t* k;  // Channel d at k[d * kUnitTokens].
};

// The slots of one sequence in one group. It remembers the last block, because looking that up for
// each token would take most of the tests' time under a sanitizer.
class SlotCursor {
 public:
  SlotCursor(const KvMemory& memory, const BatchSequence& sequence, uint32_t group)
      : memory_(memory), sequence_(sequence), group_(group) {}

  Slot At(uint32_t position) {
    if (position < begin_ || position >= end_) {
      const KvLayout& layout = memory_.layout();
      const uint32_t index = position / layout.block_tokens;
      std::byte* const block = memory_.block(group_, sequence_.kv.blocks[group_][index]);
      first_ = {reinterpret_cast<uint16_t*>(block + layout.v_offset(group_, 0, 0)),
                reinterpret_cast<uint16_t*>(block + layout.k_offset(group_, 0, 0))};
      begin_ = index * layout.block_tokens;
      end_ = begin_ + layout.block_tokens;
    }
    const uint32_t slot = position - begin_;
    const size_t unit = size_t{slot / kUnitTokens} * kUnitTokens * kHeadDim;
    return {first_.v + unit + slot % kUnitTokens * kHeadDim, first_.k + unit + slot % kUnitTokens};
  }

 private:
  const KvMemory& memory_;
  const BatchSequence& sequence_;
  uint32_t group_;
  uint32_t begin_ = 0, end_ = 0;  // The positions of the last block.
  Slot first_ = {};
};

void Write(const Slot& slot, uint64_t digest) {
  for (uint32_t d = 0; d < 4; ++d) {
    const auto part = static_cast<uint16_t>(digest >> (16 * d));
    slot.v[d] = part;
    slot.k[d * kUnitTokens] = part;
  }
}

uint64_t Read(const Slot& slot) {
  uint64_t from_v = 0, from_k = 0;
  for (uint32_t d = 0; d < 4; ++d) {
    from_v |= uint64_t{slot.v[d]} << (16 * d);
    from_k |= uint64_t{slot.k[d * kUnitTokens]} << (16 * d);
  }
  // If K and V differ, only one of them was copied: return a wrong digest.
  return from_v == from_k ? from_v : from_v ^ Mix64(from_k);
}

// Word i of a state follows from its digest and from i, so that every piece of it matters.
void WriteState(std::span<uint64_t> words, uint64_t digest) {
  for (size_t i = 0; i < words.size(); ++i) words[i] = digest + i;
}

uint64_t ReadState(std::span<const uint64_t> words) {
  for (size_t i = 0; i < words.size(); ++i) {
    if (words[i] != words[0] + i) return Fold(words[0], words[i]);
  }
  return words[0];
}

std::span<uint64_t> StateWords(const KvMemory& memory, BlockId slot) {
  return {reinterpret_cast<uint64_t*>(memory.state(slot)), memory.layout().state.bytes / 8};
}

TokenId& NewestInput(const KvMemory& memory, const StateView& view, uint32_t position) {
  return reinterpret_cast<TokenId*>(memory.newest_inputs(view.inputs))[position % kUnitTokens];
}

uint32_t FirstSeen(uint32_t position, uint32_t window) {
  return window == 0 || position + 1 <= window ? 0 : position + 1 - window;
}

}  // namespace

FakeModelRunner::FakeModelRunner(const Options& options)
    : limits_(options.limits), copies_late_(options.copies_late) {
  config_.architecture = "fake";
  config_.d_model = 32;
  config_.context_length = options.context_length;
  config_.vocab_size = options.vocab_size;
  config_.images = options.images;
  KvLayout layout;
  layout.block_tokens = options.block_tokens;
  layout.groups.push_back({{0}, 1, kHeadDim, 0});
  layout.groups.push_back({{1}, 1, kHeadDim, options.window});
  for (const uint32_t window : options.more_windows) {
    layout.groups.push_back({{layout.group_count()}, 1, kHeadDim, window});
  }
  if (options.state_bytes > 0) layout.state = {options.state_bytes, kUnitTokens * sizeof(TokenId)};
  const std::vector<uint32_t> block_counts(layout.group_count(), options.block_count);
  StatusOr<KvMemory> kv =
      KvMemory::Allocate(layout, block_counts, limits_.max_sequences, options.state_count);
  KV_CHECK(kv.ok());
  kv_ = *std::move(kv);
  logits_.resize(size_t{limits_.max_logits_rows} * options.vocab_size);
}

void FakeModelRunner::CopyKv(std::span<const KvCopy> copies) {
  if (!copies.empty()) EndCopies();
  kv_.Copy(copies);
}

// The system would take only whole huge pages, so the places that were given up are wiped here.
void FakeModelRunner::ShrinkKv(const KvShrink& shrink) {
  EndCopies();
  kv_.Shrink(shrink);
  for (const KvShrink::Move& move : shrink.moves) {
    KV_CHECK_LT(kv_.place(shrink.pool, move.used), shrink.begin);
    KV_CHECK_GE(kv_.place(shrink.pool, move.free), shrink.begin);
    std::memset(kv_.block(shrink.pool, move.free), 0, 64);
  }
}

void FakeModelRunner::ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) {
  Copy([this, group, block, to] { kv_.Read(group, block, to); });
}

void FakeModelRunner::WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) {
  Copy([this, group, block, from] { kv_.Write(group, block, from); });
}

void FakeModelRunner::Copy(std::function<void()> copy) {
  if (!copies_late_) return copy();
  late_copies_.push_back(std::move(copy));
  asked_if_copied_ = false;
}

void FakeModelRunner::EndCopies() {
  for (const std::function<void()>& copy : late_copies_) copy();
  late_copies_.clear();
}

size_t FakeModelRunner::UnfinishedKvCopies() {
  if (std::exchange(asked_if_copied_, true)) EndCopies();
  return late_copies_.size();
}

// What a row adds to the digest: its token, if no image concerns it.
TokenId FakeModelRunner::InputAt(std::span<const BatchImage> images, uint32_t position,
                                 TokenId token) const {
  const ImageInput& input = config_.images;
  uint64_t digest = input.has_grid() ? position - GridPositionAt(images, position).time : 0;
  if (const BatchImage* image = ImageAt(images, position)) {
    for (const float value : input.whole_images() ? image->values : ImageRowAt(images, position)) {
      digest = Fold(digest, std::bit_cast<uint32_t>(value));
    }
  }
  return digest == 0 ? token : TokenId{static_cast<int32_t>(NextDigest(digest, token) >> 33)};
}

// The state before the sequence's first row; 0 without states.
uint64_t FakeModelRunner::BeginState(const BatchSequence& sequence) const {
  if (!kv_layout().has_states()) return 0;
  const StateView& view = sequence.kv.state;
  uint64_t state = view.from == kNoBlock ? 0 : ReadState(StateWords(kv_, view.from));
  for (uint32_t position = view.at; position < sequence.start; ++position) {
    state = NextDigest(state, NewestInput(kv_, view, position));
  }
  return state;
}

// The state after a row, from that before it.
uint64_t FakeModelRunner::AdvanceState(const BatchSequence& sequence, uint32_t row, TokenId input,
                                       uint64_t state) const {
  if (!kv_layout().has_states()) return 0;
  const StateView& view = sequence.kv.state;
  const uint32_t position = sequence.start + row;
  if (position > view.at && position % kUnitTokens == 0) {
    const BlockId slot = view.to[(position - view.at) / kUnitTokens - 1];
    if (slot != kNoBlock) WriteState(StateWords(kv_, slot), state);
  }
  NewestInput(kv_, view, position) = input;
  return NextDigest(state, input);
}

void FakeModelRunner::Run(const Batch& batch) {
  EndCopies();
  KV_CHECK_LE(batch.row_count(), limits_.max_rows);
  KV_CHECK_LE(batch.sequences.size(), limits_.max_sequences);
  KV_CHECK_LE(batch.logits_row_count(), limits_.max_logits_rows);
  if (kv_layout().has_states()) CheckBatch(batch, config_, kv_layout(), limits_);
  uint32_t logits_row = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    KV_CHECK(!sequence.tokens.empty());
    CheckImageRows(sequence, config_);
    std::array<std::optional<SlotCursor>, kMaxKvGroups> slots;
    for (uint32_t group = 0; group < kv_layout().group_count(); ++group) {
      slots[group].emplace(kv_, sequence, group);
    }
    uint64_t state = BeginState(sequence);
    for (uint32_t i = 0; i < sequence.tokens.size(); ++i) {
      const uint32_t position = sequence.start + i;
      const TokenId input = InputAt(sequence.images, position, sequence.tokens[i]);
      state = AdvanceState(sequence, i, input, state);
      KV_CHECK_LT(position, config_.context_length);
      const uint64_t before = position == 0 ? kBeforeFirst : Read(slots[0]->At(position - 1));
      const uint64_t digest = NextDigest(before, input);
      for (uint32_t group = 0; group < kv_layout().group_count(); ++group)
        Write(slots[group]->At(position), digest);
      ++rows_computed_;
      if (i < sequence.logits_begin) continue;
      uint64_t seen = state;
      for (uint32_t group = 0; group < kv_layout().group_count(); ++group) {
        const uint32_t window = kv_layout().groups[group].window;
        for (uint32_t p = FirstSeen(position, window); p <= position; ++p) {
          seen = Fold(seen, Read(slots[group]->At(p)));
        }
      }
      FillLogits(seen, std::span(logits_).subspan(size_t{logits_row++} * config_.vocab_size,
                                                  config_.vocab_size));
    }
  }
}

std::span<const float> FakeModelRunner::logits(uint32_t row) const {
  return std::span(logits_).subspan(size_t{row} * config_.vocab_size, config_.vocab_size);
}

std::vector<float> FakeModelRunner::Logits(std::span<const TokenId> tokens,
                                           std::span<const BatchImage> images) const {
  KV_CHECK(!tokens.empty());
  std::vector<uint64_t> digests;
  uint64_t seen = 0;
  for (uint32_t position = 0; position < tokens.size(); ++position) {
    const TokenId input = InputAt(images, position, tokens[position]);
    digests.push_back(NextDigest(digests.empty() ? kBeforeFirst : digests.back(), input));
    if (kv_layout().has_states()) seen = NextDigest(seen, input);
  }
  const auto last = static_cast<uint32_t>(tokens.size() - 1);
  for (const KvGroup& group : kv_layout().groups) {
    for (uint32_t p = FirstSeen(last, group.window); p <= last; ++p) seen = Fold(seen, digests[p]);
  }
  std::vector<float> row(config_.vocab_size);
  FillLogits(seen, row);
  return row;
}

void FakeModelRunner::FillLogits(uint64_t digest, std::span<float> row) const {
  for (size_t i = 0; i < row.size(); ++i) {
    row[i] = static_cast<float>(Mix64(digest + i) >> 40) * 0x1p-22f;  // [0, 4)
  }
}

}  // namespace kvasir
