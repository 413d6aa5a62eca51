#include "kv/sizing.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {
namespace {

// The largest n up to kMaxKvBlocks for which bytes_for(n) <= bytes, or 0. `bytes_for` never falls.
template <typename BytesFor>
uint64_t MostBlocksWithin(uint64_t bytes, const BytesFor& bytes_for) {
  uint64_t most = 0;
  for (uint64_t step = kMaxKvBlocks; step > 0; step /= 2) {
    if (most + step <= kMaxKvBlocks && bytes_for(most + step) <= bytes) most += step;
  }
  return most;
}

// KvSequenceBytes, if every group has at least `least` blocks.
uint64_t BytesWithAtLeast(const KvLayout& layout, uint64_t tokens, uint32_t step_tokens,
                          uint64_t least) {
  uint64_t bytes = 0;
  for (uint32_t group = 0; group < layout.group_count(); ++group) {
    const uint64_t blocks = std::max(least, layout.HeldBlocks(group, tokens, step_tokens));
    bytes += blocks * layout.block_bytes(group);
  }
  return bytes;
}

}  // namespace

uint64_t KvSequenceBytes(const KvLayout& layout, uint64_t tokens, uint32_t step_tokens) {
  return BytesWithAtLeast(layout, tokens, step_tokens, 0);
}

uint64_t KvSequenceTokens(const KvLayout& layout, uint64_t bytes, uint32_t step_tokens) {
  return layout.SequenceTokens(MostBlocksWithin(bytes, [&](uint64_t blocks) {
    return KvSequenceBytes(layout, layout.SequenceTokens(blocks), step_tokens);
  }));
}

std::vector<uint32_t> KvBlockCounts(const KvLayout& layout, uint64_t bytes, uint64_t tokens,
                                    uint32_t step_tokens) {
  KV_CHECK_LE(KvSequenceBytes(layout, tokens, step_tokens), bytes);
  const uint64_t least = MostBlocksWithin(bytes, [&](uint64_t blocks) {
    return BytesWithAtLeast(layout, tokens, step_tokens, blocks);
  });
  std::vector<uint32_t> counts(layout.group_count());
  for (uint32_t group = 0; group < layout.group_count(); ++group) {
    counts[group] =
        static_cast<uint32_t>(std::max(least, layout.HeldBlocks(group, tokens, step_tokens)));
  }
  return counts;
}

uint64_t StateBytes(const KvLayout& layout, StateCounts counts) {
  return uint64_t{counts.slots} * layout.state_slot_bytes() +
         uint64_t{counts.computing} * layout.state.inputs_bytes;
}

StateCounts StateCountsIn(const KvLayout& layout, uint64_t bytes, uint64_t least_block_bytes,
                          uint32_t max_sequences) {
  if (!layout.has_states()) return {};
  const uint64_t least = StateBytes(layout, kLeastStates);
  KV_CHECK_LE(least_block_bytes + least, bytes);
  const uint64_t share = std::clamp(bytes / 2, least, bytes - least_block_bytes);
  const uint64_t fit = 1 + (share - least) / StateBytes(layout, {.slots = 2, .computing = 1});
  const auto computing = static_cast<uint32_t>(std::min<uint64_t>(fit, max_sequences));
  const uint64_t slots = (share - StateBytes(layout, {0, computing})) / layout.state_slot_bytes();
  return {static_cast<uint32_t>(std::min(slots, kMaxKvBlocks / layout.state_pieces())), computing};
}

SharedCounts SharedCountsIn(const KvLayout& layout, uint64_t bytes, uint32_t max_sequences) {
  const auto fit = [bytes](uint64_t each, uint64_t most) {
    return static_cast<uint32_t>(std::min(bytes / each, most));
  };
  SharedCounts counts;
  for (uint32_t group = 0; group < layout.group_count(); ++group) {
    counts.blocks.push_back(fit(layout.block_bytes(group), kMaxKvBlocks / 2));
  }
  if (!layout.has_states()) return counts;
  counts.states = {fit(layout.state_slot_bytes(), kMaxKvBlocks / layout.state_pieces()),
                   fit(StateBytes(layout, {.slots = 2, .computing = 1}), max_sequences)};
  return counts;
}

}  // namespace kvasir
