#include "kv/checkpoints.h"

#include <algorithm>
#include <cmath>

#include "base/check.h"

namespace kvasir {
namespace {

// Where the state stands when `computed` tokens are computed: before the last one's block.
uint32_t StateBorder(uint32_t computed) {
  return computed == 0 ? 0 : (computed - 1) / kUnitTokens * kUnitTokens;
}

// A checkpoint after the system prompt saves only what follows the system prompt's own.
uint32_t TokensSaved(uint32_t tokens, uint32_t system_tokens) {
  return tokens > system_tokens ? tokens - system_tokens : tokens;
}

}  // namespace

Checkpoints::Checkpoints(const KvLayout& layout, CachedBlocks& blocks,
                         std::span<uint64_t> evictions, const Options& options)
    : blocks_(blocks),
      tree_(blocks.tree()),
      evictions_(evictions),
      group_(layout.state_group()),
      distance_(layout.checkpoint_distance()),
      max_computing_(options.max_computing),
      sequences_(options.max_sequences),
      ranked_as_(blocks.block_count(group_)) {
  for (uint32_t i = max_computing_; i > 0; --i) free_inputs_.push_back(i - 1);
  for (Sequence& sequence : sequences_) {
    sequence.to.reserve(layout.BlocksFor(options.max_tokens));
    sequence.places.reserve(size_t{layout.BlocksFor(options.max_tokens)} + 1);
  }
}

// Places.

void Checkpoints::Mark(Sequence& sequence, uint32_t tokens, Place place) {
  const uint32_t border = tokens / kUnitTokens;
  if (border >= sequence.places.size()) return;
  sequence.places[border] = std::max(sequence.places[border], place);
}

Checkpoints::Place Checkpoints::PlaceAt(const Sequence& sequence, uint32_t tokens) const {
  const uint32_t border = tokens / kUnitTokens;
  const Place marked = border < sequence.places.size() ? sequence.places[border] : Place::kNone;
  return std::max(marked, tokens % distance_ == 0 ? Place::kSpare : Place::kNone);
}

void Checkpoints::Request(SequenceId id, uint32_t tokens) {
  Mark(sequences_[Index(id)], tokens, Place::kShared);
}

// The life of a sequence.

void Checkpoints::Open(SequenceId id, const KvPrompt& prompt, NodeId tail) {
  Sequence& sequence = sequences_[Index(id)];
  sequence.computes = true;
  sequence.at = sequence.opened_at = tree_.is_root(tail) ? 0 : tree_.end(tail);
  if (sequence.at > 0) {
    sequence.slot = tree_.block(tail, group_);
    blocks_.AddReference(group_, sequence.slot);
  }
  const auto tokens = static_cast<uint32_t>(prompt.tokens.size());
  sequence.system_tokens = prompt.places.system_tokens;
  sequence.places.assign(tokens / kUnitTokens + 1, Place::kNone);
  Mark(sequence, prompt.places.system_tokens, Place::kShared);
  Mark(sequence, prompt.places.turn_tokens, Place::kTurn);
  Mark(sequence, prompt.places.header_tokens, Place::kTurn);
  // A client may render the template itself, or begin the answer. So the last 16 tokens count as a
  // header, unless the header is known to be among them.
  const uint32_t before_end = tokens - std::min(tokens, kUnitTokens);
  if (before_end > prompt.places.header_tokens) Mark(sequence, before_end, Place::kTurn);
  // If only one block lies between the hit and the fork, the hit serves the next request too.
  if (const std::optional<KvDivergence> fork = FindDivergence(tree_, prompt)) {
    const bool near = fork->at < sequence.at + 2 * kUnitTokens;
    if (!near) Mark(sequence, fork->at, Place::kShared);
  }
}

// Whether the sequence may write over its state.
bool Checkpoints::Owns(const Sequence& sequence) const {
  return sequence.slot != kNoBlock && !blocks_.is_cached(group_, sequence.slot) &&
         blocks_.references(group_, sequence.slot) == 1;
}

bool Checkpoints::CanReserve(SequenceId id, uint32_t end) const {
  const Sequence& sequence = sequences_[Index(id)];
  if (!sequence.inputs.has_value() && free_inputs_.empty()) return false;
  if (StateBorder(end) == sequence.at || blocks_.available_count(group_) > 0) return true;
  return sequence.slot != kNoBlock && blocks_.references(group_, sequence.slot) == 1;
}

void Checkpoints::Reserve(SequenceId id, uint32_t end) {
  Sequence& sequence = sequences_[Index(id)];
  if (!sequence.inputs.has_value()) sequence.inputs = TakeInputs();
  sequence.to.assign((StateBorder(end) - sequence.at) / kUnitTokens, kNoBlock);
  if (sequence.to.empty()) return;
  if (!Owns(sequence) && blocks_.available_count(group_) == 0) {
    // Only the tree shares the slot. It gives it up, so that the sequence never waits for itself.
    blocks_.Forget(tree_.owner(group_, sequence.slot), group_);
    ++evictions_[group_];
  }
  sequence.to.back() = Owns(sequence) ? sequence.slot : TakeSlot();
  if (sequence.to.size() > 1) ReserveCheckpoints(sequence);
}

// Finds slots for the borders inside a step, for the most important places first.
void Checkpoints::ReserveCheckpoints(Sequence& sequence) {
  uint32_t slots = CountUnneededSlots();
  for (const Place place : {Place::kShared, Place::kTurn, Place::kSpare}) {
    // The spare ones of a single step must not push out all others.
    if (place == Place::kSpare) slots = std::min(slots, blocks_.free_count(group_) + slots / 2);
    for (auto k = static_cast<uint32_t>(sequence.to.size()) - 1; k > 0 && slots > 0; --k) {
      if (PlaceAt(sequence, sequence.at + k * kUnitTokens) != place) continue;
      sequence.to[k - 1] = TakeSlot();
      --slots;
    }
  }
}

// Free and evictable slots, without one for each sequence that will need one at its next border.
uint32_t Checkpoints::CountUnneededSlots() const {
  const auto needed = static_cast<uint32_t>(std::count_if(
      sequences_.begin(), sequences_.end(),
      [&](const Sequence& each) { return each.computes && each.to.empty() && !Owns(each); }));
  return std::max(blocks_.available_count(group_), needed) - needed;
}

BlockId Checkpoints::TakeSlot() {
  blocks_.EvictUntilFree(group_, 1, evictions_);
  return blocks_.Allocate(group_);
}

uint32_t Checkpoints::TakeInputs() {
  const uint32_t inputs = free_inputs_.back();
  free_inputs_.pop_back();
  return inputs;
}

void Checkpoints::EndReservation(SequenceId id) {
  Sequence& sequence = sequences_[Index(id)];
  for (const BlockId slot : sequence.to) {
    if (slot != kNoBlock && slot != sequence.slot) blocks_.RemoveReference(group_, slot);
  }
  sequence.to.clear();
}

void Checkpoints::Commit(SequenceId id, uint32_t computed, NodeId tail) {
  Sequence& sequence = sequences_[Index(id)];
  const uint32_t at = std::max(sequence.at, StateBorder(computed));
  KV_CHECK_EQ(at, sequence.at + sequence.to.size() * kUnitTokens);
  if (sequence.to.empty()) return;
  NodeId node = tree_.end(tail) == at ? tail : tree_.parent(tail);
  for (size_t k = sequence.to.size(); k-- > 0; node = tree_.parent(node)) {
    const Place place = PlaceAt(sequence, tree_.end(node));
    if (place == Place::kNone) continue;
    if (sequence.to[k] == kNoBlock) {
      ++counters_.skipped;
    } else {
      Keep(sequence, node, sequence.to[k], place);
    }
  }
  const BlockId before = sequence.slot;
  sequence.at = at;
  sequence.slot = sequence.to.back();
  if (before != kNoBlock && before != sequence.slot) blocks_.RemoveReference(group_, before);
  EndReservation(id);
}

void Checkpoints::Fork(SequenceId id, SequenceId fork, std::vector<KvCopy>* copies) {
  EndReservation(id);
  const Sequence& source = sequences_[Index(id)];
  Sequence& sequence = sequences_[Index(fork)];
  sequence = source;  // The vectors keep their capacity.
  if (sequence.slot != kNoBlock) blocks_.AddReference(group_, sequence.slot);
  if (!source.inputs.has_value()) return;
  const uint32_t inputs = TakeInputs();
  sequence.inputs = inputs;
  copies->push_back({KvCopy::What::kNewestInputs, 0, *source.inputs, inputs});
}

void Checkpoints::Close(SequenceId id, NodeId tail) {
  EndReservation(id);
  Sequence& sequence = sequences_[Index(id)];
  // A sequence without inputs has computed nothing; admission opens and closes such ones often.
  if (sequence.inputs.has_value()) {
    free_inputs_.push_back(*sequence.inputs);
    if (sequence.at > 0) {
      const NodeId last = tree_.end(tail) == sequence.at ? tail : tree_.parent(tail);
      Keep(sequence, last, sequence.slot, std::max(Place::kTurn, PlaceAt(sequence, sequence.at)));
      RankPath(sequence, last);
    }
  }
  if (sequence.slot != kNoBlock) blocks_.RemoveReference(group_, sequence.slot);
  sequence.computes = false;
  sequence.at = 0;
  sequence.slot = kNoBlock;
  sequence.inputs.reset();
}

// Ranks.

// Makes `slot` the state of `node`, unless it has one.
void Checkpoints::Keep(const Sequence& sequence, NodeId node, BlockId slot, Place place) {
  if (tree_.block(node, group_) == kNoBlock) {
    blocks_.Attach(node, group_, slot);
    ranked_as_[Index(slot)] = place;
    ++counters_.taken;
  }
  place = std::max(place, ranked_as_[Index(tree_.block(node, group_))]);
  Rank(node, place,
       place == Place::kSpare ? distance_ : TokensSaved(tree_.end(node), sequence.system_tokens));
}

// The square root keeps a few long, old conversations from shutting out new, short ones.
void Checkpoints::Rank(NodeId node, Place place, uint32_t saved_tokens) {
  ranked_as_[Index(tree_.block(node, group_))] = place;
  const auto root = static_cast<uint32_t>(std::sqrt(saved_tokens));
  blocks_.SetWorth(node, group_, kSpareWorth + static_cast<uint32_t>(place) * root);
}

// Renews the checkpoints before `last`. Those of earlier turns become spare ones, which save only
// the tokens since the checkpoint before them.
void Checkpoints::RankPath(const Sequence& sequence, NodeId last) {
  const auto previous = [&](NodeId node) {
    do {
      node = tree_.parent(node);
    } while (!tree_.is_root(node) && tree_.block(node, group_) == kNoBlock);
    return node;
  };
  for (NodeId node = previous(last); !tree_.is_root(node);) {
    const NodeId before = previous(node);
    const BlockId slot = tree_.block(node, group_);
    const Place place = PlaceAt(sequence, tree_.end(node));
    const bool shared = ranked_as_[Index(slot)] == Place::kShared;
    if (place > Place::kSpare || (shared && tree_.end(node) == sequence.opened_at)) {
      Keep(sequence, node, slot, place);
    } else if (!shared) {
      Rank(node, Place::kSpare, tree_.end(node) - (tree_.is_root(before) ? 0 : tree_.end(before)));
    }
    node = before;
  }
}

// States from a store.

BlockId Checkpoints::SlotForStored(SequenceId id) {
  Sequence& sequence = sequences_[Index(id)];
  KV_CHECK(!sequence.computes);
  if (sequence.slot == kNoBlock && CountUnneededSlots() > 0) sequence.slot = TakeSlot();
  return sequence.slot;
}

void Checkpoints::AddStored(SequenceId id, NodeId node) {
  if (tree_.block(node, group_) != kNoBlock) return;
  blocks_.Attach(node, group_, sequences_[Index(id)].slot);
  Rank(node, Place::kTurn, tree_.end(node));
}

StateView Checkpoints::view(SequenceId id) const {
  const Sequence& sequence = sequences_[Index(id)];
  return {sequence.at, sequence.slot, sequence.to, sequence.inputs.value_or(0)};
}

void Checkpoints::CountReferences(std::span<uint32_t> references) const {
  size_t inputs = free_inputs_.size();
  for (const Sequence& sequence : sequences_) {
    inputs += sequence.inputs.has_value() ? 1 : 0;
    if (sequence.slot != kNoBlock) ++references[Index(sequence.slot)];
    for (const BlockId slot : sequence.to) {
      if (slot == kNoBlock) continue;
      // Slots that may be written now have one owner.
      KV_CHECK(!blocks_.is_cached(group_, slot) && blocks_.references(group_, slot) == 1);
      if (slot != sequence.slot) ++references[Index(slot)];
    }
  }
  KV_CHECK_EQ(inputs, max_computing_);
}

}  // namespace kvasir
