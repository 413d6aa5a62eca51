#include "kv/turn_gaps.h"

#include <algorithm>
#include <functional>
#include <utility>

namespace kvasir {

void TurnGaps::BeginTurn(std::span<const BlockHash> names, size_t hit_blocks) {
  if (names.empty()) return;
  const uint32_t gap_before = std::exchange(last_gap_, 0);
  for (uint32_t gap = kRecentTurns; gap > 0; --gap) {
    NewBlock& block = blocks_[(turn_count_ + kRecentTurns - gap) % kRecentTurns];
    if (block.index >= names.size() || names[block.index] != block.name) continue;
    block.index = SIZE_MAX;
    last_gap_ = gap;
  }
  // Other chats may share the first new blocks, and the next turn may change the last ones.
  const size_t middle = (std::min(hit_blocks, names.size()) + names.size() - 1) / 2;
  blocks_[turn_count_ % kRecentTurns] = {middle, names[middle]};
  gaps_[turn_count_ % kRecentTurns] = last_gap_;
  ++turn_count_;
  // Without the longest eighth, a few chats among many single requests do not set the pace.
  std::array gaps = gaps_;
  const size_t skipped = std::min<uint64_t>(turn_count_, kRecentTurns) / 8;
  std::nth_element(gaps.begin(), gaps.begin() + skipped, gaps.end(), std::greater<>());
  // Two long gaps in a row show at once that more chats have begun.
  constexpr uint32_t kMinGap = 2;
  patience_ = 2 * std::max({kMinGap, gaps[skipped], std::min(gap_before, last_gap_)});
}

}  // namespace kvasir
