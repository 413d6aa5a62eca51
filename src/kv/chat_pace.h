// ChatPace: tells which chats have probably ended, from how many requests lay between their turns.
// Thread: engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_CHAT_PACE_H_
#define KVASIR_KV_CHAT_PACE_H_

#include <algorithm>
#include <cstdint>
#include <vector>

#include "base/ids.h"

namespace kvasir {

class ChatPace {
 public:
  explicit ChatPace(uint32_t block_count) : last_turns_(block_count) {}

  // A request begins to compute after a cached block of group 0, or after kNoBlock. Returns after how
  // many requests its next turn will be overdue; 0 if that is unknown.
  uint32_t BeginTurn(BlockId hit) {
    ++requests_;
    const uint32_t gap = hit == kNoBlock ? 0 : requests_ - last_turns_[Index(hit)].ended_at;
    // Turns in a row say nothing about the pause after them.
    if (gap <= 1) return 0;
    recent_gap_ = std::max(std::min(gap, UINT32_MAX / 2), recent_gap_ - recent_gap_ / 8);
    return 2 * recent_gap_;
  }
  // A turn that used the block has ended. `patience` is the result of its BeginTurn.
  void EndTurn(BlockId id, uint32_t patience) { last_turns_[Index(id)] = {requests_, patience}; }

  bool IsOverdue(BlockId id) const {
    const Turn& turn = last_turns_[Index(id)];
    return turn.patience != 0 && requests_ - turn.ended_at > turn.patience;
  }

 private:
  struct Turn {
    uint32_t ended_at = 0;  // A value of requests_.
    uint32_t patience = 0;
  };

  std::vector<Turn> last_turns_;  // [block]
  uint32_t requests_ = 0;         // May wrap around.
  uint32_t recent_gap_ = 0;       // The longest of the last few gaps.
};

}  // namespace kvasir

#endif  // KVASIR_KV_CHAT_PACE_H_
