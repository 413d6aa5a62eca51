#include "kv/passing_notes.h"

#include <algorithm>

#include "kv/layout.h"

namespace kvasir {

uint32_t PassingNotes::Ending::SharedBlocks(std::span<const BlockHash> other) const {
  const size_t end = std::min<size_t>(end_block, other.size());
  uint32_t block = first_block;
  while (block < end && HashOfName()(other[block]) == names[block - first_block]) ++block;
  return block == first_block ? 0 : block;
}

PassingNotes::Habit PassingNotes::Find(std::span<const BlockHash> names,
                                       uint32_t end_tokens) const {
  constexpr uint32_t kMaxEvidence = 4;
  constexpr uint32_t kMinGrowthTokens = 2 * kUnitTokens;
  Habit before;
  uint32_t kept = 0;
  for (size_t i = 0; i < endings_.size(); ++i) {
    const Ending& ending = endings_[(oldest_ + i) % endings_.size()];
    const uint32_t shared = ending.SharedBlocks(names) * kUnitTokens;
    if (shared == 0 || shared < kept) continue;
    kept = shared;
    before = ending.habit;
  }
  const uint32_t dropped = before.end_tokens - kept;
  const bool drops_note = dropped >= kUnitTokens;
  if (!drops_note && end_tokens == before.end_tokens) return before;  // The same prompt again.
  // Edits, and other questions after a shared text, keep no more than their predecessor did.
  if (kept < before.kept_tokens + kMinGrowthTokens) return {end_tokens, kept};
  const uint32_t evidence =
      drops_note ? std::min(before.evidence + 1, kMaxEvidence) : std::max(before.evidence, 1U) - 1;
  if (evidence == 0) return {end_tokens, kept};
  // Too long a guess costs its excess, but too short a one costs the whole turn.
  const uint32_t note = std::max(dropped, before.note_tokens - before.note_tokens / 32);
  return {end_tokens, kept, kept + kMinGrowthTokens + note <= end_tokens ? note : 0, evidence};
}

void PassingNotes::Add(std::span<const BlockHash> names, const Habit& habit) {
  Ending& ending = endings_[oldest_];
  oldest_ = (oldest_ + 1) % endings_.size();
  ending.habit = habit;
  ending.end_block = std::min(habit.end_tokens / kUnitTokens, static_cast<uint32_t>(names.size()));
  ending.first_block = ending.end_block - std::min(ending.end_block, kMaxNoteBlocks);
  for (uint32_t block = ending.first_block; block < ending.end_block; ++block) {
    ending.names[block - ending.first_block] = HashOfName()(names[block]);
  }
}

}  // namespace kvasir
