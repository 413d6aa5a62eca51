// KV blocks for tests of a ModelRunner, without any cache: sequence i has part i of the memory.
#ifndef KVASIR_MODEL_PLAIN_KV_FOR_TEST_H_
#define KVASIR_MODEL_PLAIN_KV_FOR_TEST_H_

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <span>
#include <utility>
#include <vector>

#include "base/check.h"
#include "model/kv_memory.h"

namespace kvasir {

// Memory for so many sequences of at most `tokens` tokens.
inline KvMemory PlainMemory(const ModelConfig& config, uint32_t sequences, uint32_t tokens,
                            uint32_t block_tokens = 16, KvTypes types = {}) {
  const KvLayout layout = KvLayoutFor(config, block_tokens, types);
  const std::vector<uint32_t> counts(layout.group_count(), sequences * layout.BlocksFor(tokens));
  auto memory = KvMemory::Allocate(layout, counts, sequences);
  KV_CHECK(memory.ok());
  return std::move(memory).value();
}

class PlainKv {
 public:
  // `tokens` as for PlainMemory. The memory must outlive this object.
  PlainKv(const KvMemory& memory, uint32_t sequence, uint32_t tokens)
      : memory_(&memory), sequence_(SequenceId{sequence}) {
    const KvLayout& layout = memory.layout();
    const uint32_t count = layout.BlocksFor(tokens);
    // Backwards, so that nothing can rely on neighbours being in order.
    for (uint32_t b = count; b > 0; --b) blocks_.push_back(BlockId{sequence * count + b - 1});
    // What was there before must not matter: all ones is a NaN in half precision.
    for (uint32_t group = 0; group < layout.group_count(); ++group) {
      for (const BlockId block : blocks_) {
        std::memset(memory.block(group, block), 0xFF, layout.block_bytes(group));
      }
      if (!layout.staged()) continue;
      std::memset(memory.newest_keys(group, sequence_), 0xFF, layout.newest_keys_bytes(group));
    }
    if (!layout.has_states()) return;
    std::memset(memory.state(BlockId{sequence}), 0xFF, layout.state.bytes);
    std::memset(memory.newest_inputs(sequence), 0xFF, layout.state.inputs_bytes);
    state_slots_.assign(count, kNoBlock);
    state_slots_.back() = BlockId{sequence};
  }

  // For a step whose first token is at `start`, all tokens before it having been computed here.
  KvView view(uint32_t start) const {
    KvView view;
    for (uint32_t g = 0; g < memory_->layout().group_count(); ++g) view.blocks[g] = blocks_;
    view.sequence = sequence_;
    view.newest_keys_complete = memory_->layout().staged() && start > 0 && start % kUnitTokens == 0;
    return view;
  }

  // The same with the state, for a step over the positions [start, end).
  KvView view(uint32_t start, uint32_t end) const {
    KvView whole = view(start);
    if (state_slots_.empty()) return whole;
    const uint32_t at = start == 0 ? 0 : (start - 1) / kUnitTokens * kUnitTokens;
    whole.state = {at, at == 0 ? kNoBlock : state_slots_.back(),
                   std::span(state_slots_).last((end - 1 - at) / kUnitTokens), Index(sequence_)};
    return whole;
  }

  // From now on the first `count` blocks are those of `other`.
  void ShareBlocks(const PlainKv& other, uint32_t count) {
    std::copy_n(other.blocks_.begin(), count, blocks_.begin());
  }

  const std::vector<BlockId>& blocks() const { return blocks_; }

 private:
  const KvMemory* memory_;
  SequenceId sequence_;
  std::vector<BlockId> blocks_;       // In every group.
  std::vector<BlockId> state_slots_;  // kNoBlock, and the sequence's slot at the end.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_PLAIN_KV_FOR_TEST_H_
