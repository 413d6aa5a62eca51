#include "kv/chat_pace.h"

#include <algorithm>

namespace kvasir {

ChatPace::ChatPace(uint32_t block_count, uint64_t budget_bytes) : budget_bytes_(budget_bytes) {
  uses_.reserve(block_count);
}

void ChatPace::Reset(BlockId id) {
  if (Index(id) >= uses_.size()) uses_.resize(size_t{Index(id)} + 1);
  uses_[Index(id)] = {{}, requests_, bytes_};
}

ChatPace::Turn ChatPace::BeginTurn(BlockId hit) {
  constexpr int kMaxQuickTurns = 4;
  ++requests_;
  if (hit == kNoBlock) return {};
  Turn turn = {.continues = true};
  // Only a short reuse distance raises the rank, or a large workload would shut out the next one.
  if (bytes_ - uses_[Index(hit)].bytes <= budget_bytes_ / 8) {
    turn.quick_turns =
        static_cast<uint16_t>(std::min(last_turn(hit).quick_turns + 1, kMaxQuickTurns));
  }
  // Turns in a row say nothing about the pause after them.
  if (age(hit) > 1) {
    recent_gap_ = std::max(std::min(age(hit), UINT32_MAX / 2), recent_gap_ - recent_gap_ / 8);
    turn.patience = 2 * recent_gap_;
  }
  return turn;
}

void ChatPace::EndTurn(const Turn& turn, std::span<const BlockId> blocks, uint64_t bytes) {
  if (turn.continues) bytes_ += bytes;
  for (const BlockId id : blocks) uses_[Index(id)] = {turn, requests_, bytes_};
}

}  // namespace kvasir
