#include "model/kv_memory.h"

#include <cstring>
#include <numeric>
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
    KV_RETURN_IF_ERROR(memory.AddGroup(block_counts[g], layout.block_bytes(g)));
    if (!layout.staged()) continue;
    KV_ASSIGN_OR_RETURN(memory.groups_[g].newest_keys,
                        HugeBuffer::Allocate(size_t{max_sequences} * layout.newest_keys_bytes(g)));
  }
  if (!layout.has_states()) return memory;
  const uint32_t slots = state_count == 0 ? max_sequences : state_count;
  const uint64_t pieces = uint64_t{slots} * layout.state_pieces();
  if (pieces >= Index(kNoBlock)) return ResourceExhausted("{} pieces of states", pieces);
  KV_RETURN_IF_ERROR(memory.AddGroup(slots, layout.state_slot_bytes()));
  KV_RETURN_IF_ERROR(memory.AddGroup(max_sequences, layout.state.inputs_bytes));
  return memory;
}

Status KvMemory::AddGroup(uint32_t block_count, size_t block_bytes) {
  Group& group = groups_.emplace_back();
  group.block_bytes = block_bytes;
  KV_ASSIGN_OR_RETURN(group.blocks, HugeBuffer::Allocate(block_count * block_bytes));
  group.places.resize(block_count);
  std::iota(group.places.begin(), group.places.end(), 0);
  return OkStatus();
}

std::byte* KvMemory::StoredBlock(uint32_t group, BlockId id, size_t bytes) const {
  KV_CHECK_EQ(bytes, layout_.block_bytes(group));
  const uint32_t pieces = group == layout_.state_group() ? layout_.state_pieces() : 1;
  return block(group, BlockId{Index(id) / pieces}) + Index(id) % pieces * bytes;
}

void KvMemory::Read(uint32_t group, BlockId id, std::span<std::byte> to) const {
  std::memcpy(to.data(), StoredBlock(group, id, to.size()), to.size());
}

void KvMemory::Write(uint32_t group, BlockId id, std::span<const std::byte> from) const {
  std::memcpy(StoredBlock(group, id, from.size()), from.data(), from.size());
}

void KvMemory::Shrink(const KvShrink& shrink) {
  Group& group = groups_[shrink.pool];
  for (const KvShrink::Move& move : shrink.moves) {
    std::memcpy(block(shrink.pool, move.free), block(shrink.pool, move.used), group.block_bytes);
    std::swap(group.places[Index(move.free)], group.places[Index(move.used)]);
  }
  group.blocks.DiscardEnd(shrink.begin * group.block_bytes, shrink.end * group.block_bytes);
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
