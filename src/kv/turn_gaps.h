// TurnGaps: how many requests pass between two turns of the chats that are running now.
//
// It remembers one new block of each recent prompt. A later prompt with that block is the same chat's
// next turn. The block need not be cached, so chats that are evicted between their turns count too.
// Thread: engine thread. Nothing allocates.
#ifndef KVASIR_KV_TURN_GAPS_H_
#define KVASIR_KV_TURN_GAPS_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>

#include "kv/block_hash.h"

namespace kvasir {

class TurnGaps {
 public:
  // A request begins to compute after `hit_blocks` of its prompt's blocks.
  void BeginTurn(std::span<const BlockHash> names, size_t hit_blocks);

  uint64_t turn_count() const { return turn_count_; }
  // The requests since the newest turn's chat had its previous one; 0 if none is known.
  uint32_t last_gap() const { return last_gap_; }
  // A chat that has been idle for at most so many requests is probably still running.
  uint32_t patience() const { return patience_; }

 private:
  static constexpr size_t kRecentTurns = 128;

  struct NewBlock {
    size_t index = SIZE_MAX;  // In its prompt; SIZE_MAX once a later turn has used it.
    BlockHash name;
  };

  std::array<NewBlock, kRecentTurns> blocks_{};  // [turn % kRecentTurns], like gaps_.
  std::array<uint32_t, kRecentTurns> gaps_{};
  uint64_t turn_count_ = 0;
  uint32_t last_gap_ = 0;
  uint32_t patience_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_KV_TURN_GAPS_H_
