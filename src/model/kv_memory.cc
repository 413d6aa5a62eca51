#include "model/kv_memory.h"

#include <cstring>
#include <utility>

namespace kvasir {

KvLayout KvLayoutFor(const ModelConfig& config, uint32_t block_tokens, KvTypes types) {
  KvLayout layout = GroupKvLayers(KeptKvOf(config), block_tokens, types);
  layout.state = StateLayoutOf(config);
  return layout;
}

StatusOr<KvMemory> KvMemory::Allocate(const KvLayout& layout,
                                      std::span<const uint32_t> block_counts,
                                      uint32_t max_sequences, uint32_t state_count) {
  KV_RETURN_IF_ERROR(layout.Validate());
  KV_CHECK_EQ(block_counts.size(), layout.groups.size());
  KvMemory memory;
  memory.layout_ = layout;
  memory.max_sequences_ = max_sequences;
  for (uint32_t g = 0; g < layout.group_count(); ++g) {
    Group& group = memory.groups_.emplace_back();
    group.block_count = block_counts[g];
    group.block_bytes = layout.block_bytes(g);
    KV_ASSIGN_OR_RETURN(group.blocks,
                        HugeBuffer::Allocate(size_t{group.block_count} * group.block_bytes));
    if (!layout.staged()) continue;
    KV_ASSIGN_OR_RETURN(group.newest_keys,
                        HugeBuffer::Allocate(size_t{max_sequences} * layout.newest_keys_bytes(g)));
  }
  if (!layout.has_states()) return memory;
  const uint64_t pieces =
      uint64_t{state_count == 0 ? max_sequences : state_count} * layout.state_pieces();
  if (pieces >= Index(kNoBlock)) return ResourceExhausted("{} pieces of states", pieces);
  Group& states = memory.groups_.emplace_back();
  states.block_count = static_cast<uint32_t>(pieces);
  states.block_bytes = layout.block_bytes(layout.state_group());
  KV_ASSIGN_OR_RETURN(states.blocks, HugeBuffer::Allocate(pieces * states.block_bytes));
  KV_ASSIGN_OR_RETURN(memory.newest_inputs_,
                      HugeBuffer::Allocate(max_sequences * layout.state.inputs_bytes));
  return memory;
}

void KvMemory::Read(uint32_t group, BlockId id, std::span<std::byte> to) const {
  KV_CHECK_EQ(to.size(), groups_[group].block_bytes);
  std::memcpy(to.data(), block(group, id), to.size());
}

void KvMemory::Write(uint32_t group, BlockId id, std::span<const std::byte> from) const {
  KV_CHECK_EQ(from.size(), groups_[group].block_bytes);
  std::memcpy(block(group, id), from.data(), from.size());
}

void KvMemory::Copy(std::span<const KvCopy> copies) const {
  for (const KvCopy& copy : copies) {
    if (copy.what == KvCopy::What::kBlock) {
      std::memcpy(block(copy.group, BlockId{copy.to}), block(copy.group, BlockId{copy.from}),
                  groups_[copy.group].block_bytes);
      continue;
    }
    if (copy.what == KvCopy::What::kNewestInputs) {
      std::memcpy(newest_inputs(copy.to), newest_inputs(copy.from), layout_.state.inputs_bytes);
      continue;
    }
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      std::memcpy(newest_keys(g, SequenceId{copy.to}), newest_keys(g, SequenceId{copy.from}),
                  layout_.newest_keys_bytes(g));
    }
  }
}

}  // namespace kvasir
