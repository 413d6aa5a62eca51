// PassingNotes: learns which chats replace the end of their prompt in every turn.
//
// Some agents end each prompt with a note, such as the time or a list of tasks, that their next prompt
// lacks. A state behind that note never hits. Notes come in any role, and also within a message, so
// they are recognized by their effect: a longer prompt leaves a recent one shortly before its end.
// Thread: engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_PASSING_NOTES_H_
#define KVASIR_KV_PASSING_NOTES_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kv/block_hash.h"

namespace kvasir {

class PassingNotes {
 public:
  // What a prompt and its chat's earlier ones have shown.
  struct Habit {
    uint32_t end_tokens = 0;   // The answer's header begins.
    uint32_t kept_tokens = 0;  // It shares these with the previous prompt.
    uint32_t note_tokens = 0;  // The next prompt may lack so many before the end.
    uint32_t evidence = 0;     // Rises with each turn that drops a note, and falls with each other.

    bool is_established() const { return evidence >= 2; }
  };

  // `names` are the prompt's blocks. REQUIRES: they are the same in both calls.
  Habit Find(std::span<const BlockHash> names, uint32_t end_tokens) const;
  void Add(std::span<const BlockHash> names, const Habit& habit);

 private:
  static constexpr size_t kRecentPrompts = 128;
  static constexpr uint32_t kMaxNoteBlocks = 128;

  struct Ending {
    Habit habit;
    uint32_t first_block = 0;
    uint32_t end_block = 0;
    std::array<size_t, kMaxNoteBlocks> names{};  // HashOfName of the blocks between these two.

    // 0 if the other prompt leaves this one before the ending.
    uint32_t SharedBlocks(std::span<const BlockHash> other) const;
  };

  std::vector<Ending> endings_{kRecentPrompts};  // A ring.
  size_t oldest_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_KV_PASSING_NOTES_H_
