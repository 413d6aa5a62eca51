// How many blocks each KV group gets from a number of bytes.
//
// Usually the groups share the bytes (SharedCounts). The rest is for a fixed division, which a GPU
// and a limited address space need.
//
// A prompt that is shorter than the windows needs equally many blocks in all groups. So equal
// numbers serve the most requests at once, and no window is ever lost before its prefix. Groups
// differ only if one sequence would not fit otherwise: a group without a window then has the blocks
// of that sequence, and the groups with a window share the rest.
// Thread: pure functions. All REQUIRE a valid layout.
#ifndef KVASIR_KV_SIZING_H_
#define KVASIR_KV_SIZING_H_

#include <cstdint>
#include <vector>

#include "kv/layout.h"

namespace kvasir {

// Bytes of the blocks that one sequence needs to reach `tokens`, in steps of `step_tokens`.
uint64_t KvSequenceBytes(const KvLayout& layout, uint64_t tokens, uint32_t step_tokens);

// The inverse: the longest sequence that fits into `bytes`; 0 if none does.
uint64_t KvSequenceTokens(const KvLayout& layout, uint64_t bytes, uint32_t step_tokens);

// Blocks by group, in numbers that are as equal as a sequence of `tokens` allows.
// REQUIRES: KvSequenceBytes(layout, tokens, step_tokens) <= bytes.
std::vector<uint32_t> KvBlockCounts(const KvLayout& layout, uint64_t bytes, uint64_t tokens,
                                    uint32_t step_tokens);

// The memory of recurrent layers.
struct StateCounts {
  uint32_t slots = 0;      // For the states of sequences and for checkpoints.
  uint32_t computing = 0;  // Sequences that can run at once: each needs its newest inputs.
};
// One conversation's own state, and checkpoints at its system prompt, its header and its end.
inline constexpr StateCounts kLeastStates = {.slots = 4, .computing = 1};

// 0 if the layout has no states.
uint64_t StateBytes(const KvLayout& layout, StateCounts counts);

// States get half of `bytes`, but at least kLeastStates, and leave `least_block_bytes` to the blocks.
// At most half of the slots are those of running sequences. No slots if the layout has no states.
// REQUIRES: least_block_bytes + StateBytes(layout, kLeastStates) <= bytes.
StateCounts StateCountsIn(const KvLayout& layout, uint64_t bytes, uint64_t least_block_bytes,
                          uint32_t max_sequences);

// The most that each group can get if all share `bytes` (KvCache::Options::shared_bytes).
struct SharedCounts {
  std::vector<uint32_t> blocks;  // By group.
  StateCounts states;
};
// REQUIRES: KvSequenceBytes of one token + StateBytes(layout, kLeastStates) <= bytes.
SharedCounts SharedCountsIn(const KvLayout& layout, uint64_t bytes, uint32_t max_sequences);

}  // namespace kvasir

#endif  // KVASIR_KV_SIZING_H_
