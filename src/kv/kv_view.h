// What KvCache tells the code that moves and reads KV bytes: block numbers, never addresses.
#ifndef KVASIR_KV_KV_VIEW_H_
#define KVASIR_KV_KV_VIEW_H_

#include <array>
#include <cstdint>
#include <span>

#include "base/ids.h"
#include "kv/layout.h"

namespace kvasir {

// One copy within the KV memory. Copies are carried out in the order in which the cache gave them,
// before the next step computes anything.
struct KvCopy {
  enum class What : uint8_t {
    kBlock,       // Block `from` of `group` to block `to`.
    kNewestKeys,  // The f16 keys that sequence `from` keeps for its newest tokens, to sequence `to`.
    kNewestInputs,  // The newest inputs `from` of recurrent layers to `to` (StateView::inputs).
  };
  What what = What::kBlock;
  uint32_t group = 0;
  uint32_t from = 0;
  uint32_t to = 0;
};

// Gives the memory at the end of a pool back to the system. Block i lies in place i until it is moved.
// Blocks keep their numbers, so a runner may ignore this if it has memory for all of them.
struct KvShrink {
  // The two blocks exchange their places. Only the bytes of `used` are kept.
  struct Move {
    BlockId used{};
    BlockId free{};
  };
  uint32_t pool = 0;  // A group, or KvLayout::inputs_pool(). The blocks of states are whole slots.
  std::span<const Move> moves;
  uint32_t begin = 0;  // After the moves, the places [begin, end) are unused.
  uint32_t end = 0;
};

// Where the state of a sequence's recurrent layers lies, for a step over the positions [start, end).
//
// The step begins with the state in `from`, applies the inputs of the positions [at, start) again,
// and computes its rows. Afterwards the newest inputs are those of the last token's block. So a
// wrong guess inside that block needs no undoing: the next step has a smaller `start`.
struct StateView {
  uint32_t at = 0;          // A multiple of 16; start - at is 0 to 16.
  BlockId from = kNoBlock;  // The slot with the state after `at` tokens; kNoBlock: all zeros.
  // [k] The slot that gets the state after at + 16 * (k + 1) tokens, for every such border before
  // the step's last token; kNoBlock if it is not wanted. The last one is always wanted, and is the
  // only one that may be `from`.
  std::span<const BlockId> to;
  uint32_t inputs = 0;  // Which of the newest inputs are this sequence's.
};

// Where the KV of one sequence lies.
struct KvView {
  // By group: the sequence's blocks by position / block_tokens; kNoBlock before a sliding window.
  std::array<std::span<const BlockId>, kMaxKvGroups> blocks;
  // The sequence whose newest keys are meant, if the layout is staged (KvLayout::staged).
  SequenceId sequence{};
  // The 16 newest keys are complete there and not quantized yet: the next step does that first.
  bool newest_keys_complete = false;
  StateView state = {};  // If the layout has states.
};

}  // namespace kvasir

#endif  // KVASIR_KV_KV_VIEW_H_
