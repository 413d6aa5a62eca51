#include "model/kv_memory.h"

#include <sys/mman.h>

#include <algorithm>
#include <cstring>
#include <numeric>
#include <utility>

#include "model/config/kv_support.h"

namespace kvasir {
namespace {

// Carries out the calls of copy(to, from, bytes) that list(copy) makes. A claim is the same slice of
// every copy. Copies that touch the same bytes have the same size, so they stay in order without a
// barrier.
template <typename List>
void CopyTogether(WorkerTeam* team, int max_workers, List list) {
  constexpr size_t kMinClaimBytes = 64 << 10;
  constexpr size_t kLineBytes = 64;
  size_t total = 0;
  list([&](std::byte*, const std::byte*, size_t bytes) { total += bytes; });
  const auto claims = static_cast<uint32_t>(
      std::max<size_t>(std::min(total / kMinClaimBytes, static_cast<size_t>(max_workers)), 1));
  const auto copy_slice = [&](uint32_t begin, uint32_t end) {
    list([&](std::byte* to, const std::byte* from, size_t bytes) {
      if (bytes == 0) return;  // An empty group has no memory.
      const auto border = [&](uint32_t claim) {
        return claim == claims ? bytes : bytes / kLineBytes * claim / claims * kLineBytes;
      };
      std::memcpy(to + border(begin), from + border(begin), border(end) - border(begin));
    });
  };
  if (team == nullptr || claims == 1) return copy_slice(0, claims);
  team->RunOn(static_cast<int>(claims), [&](int) { team->Claim(claims, 1, copy_slice); });
}

int WorkersOf(const WorkerTeam* team) { return team == nullptr ? 1 : team->elastic_count(); }

// The stores' threads work on other blocks meanwhile. Half of the cores are left to them, so that
// no copy waits for a worker that has lost its core.
void CopyForStore(WorkerTeam* team, std::byte* to, const std::byte* from, size_t bytes) {
  CopyTogether(team, WorkersOf(team) / 2, [&](auto copy) { copy(to, from, bytes); });
}

}  // namespace

KvLayout KvLayoutFor(const ModelConfig& config, uint32_t block_tokens, KvTypes types) {
  if (types.k == KvType::kR8 && !UncoveredAttention(config, types.k).empty()) types = {};
  KvLayout layout = GroupKvLayers(KeptKvOf(config), block_tokens, types);
  layout.state = StateLayoutOf(config);
  return layout;
}

KvLayout KvLayoutOfRange(const ModelConfig& config, const KvLayout& whole, LayerRange layers) {
  KvLayout layout = whole;
  for (KvGroup& group : layout.groups) {
    std::erase_if(group.layers, [&](uint32_t layer) { return !layers.contains(layer); });
  }
  ModelConfig own;
  own.layers.assign(config.layers.begin() + layers.begin,
                    config.layers.begin() + std::min(layers.end, config.layer_count()));
  const StateLayout state = StateLayoutOf(own);
  layout.state.bytes = state.bytes;
  layout.state.inputs_bytes = state.inputs_bytes;
  return layout;
}

StatusOr<KvMemory> KvMemory::Allocate(const KvLayout& layout,
                                      std::span<const uint32_t> block_counts,
                                      uint32_t max_sequences, uint32_t state_count) {
  KV_RETURN_IF_ERROR(layout.Validate());
  return AllocateRange(layout, block_counts, max_sequences, state_count);
}

StatusOr<KvMemory> KvMemory::AllocateRange(const KvLayout& layout,
                                           std::span<const uint32_t> block_counts,
                                           uint32_t max_sequences, uint32_t state_count) {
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

void KvMemory::Interleave(std::span<const NumaNode> nodes) const {
  for (const Group& group : groups_) {
    InterleavePages(group.blocks.bytes(), nodes);
    InterleavePages(group.newest_keys.bytes(), nodes);
  }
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

void KvMemory::Read(uint32_t group, BlockId id, std::span<std::byte> to, WorkerTeam* team) const {
  CopyForStore(team, to.data(), StoredBlock(group, id, to.size()), to.size());
}

void KvMemory::Write(uint32_t group, BlockId id, std::span<const std::byte> from,
                     WorkerTeam* team) const {
  CopyForStore(team, StoredBlock(group, id, from.size()), from.data(), from.size());
}

void KvMemory::Shrink(const KvShrink& shrink, WorkerTeam* team) {
  Group& group = groups_[shrink.pool];
  for (const KvShrink::Move& move : shrink.moves) {
    CopyTogether(team, WorkersOf(team), [&](auto copy) {
      copy(block(shrink.pool, move.free), block(shrink.pool, move.used), group.block_bytes);
    });
    std::swap(group.places[Index(move.free)], group.places[Index(move.used)]);
  }
  group.blocks.DiscardEnd(shrink.begin * group.block_bytes, shrink.end * group.block_bytes);
}

void KvMemory::Prepare(uint32_t begin, uint32_t end) const {
  constexpr size_t kSmallestPageBytes = 4096;
  const Group& group = groups_[0];
  // Both ends are rounded up, so a page that a block in use reaches into is left alone.
  const auto border = [&](uint32_t place) {
    return (place * group.block_bytes + kHugePageBytes - 1) / kHugePageBytes * kHugePageBytes;
  };
  const std::span<std::byte> pages(group.blocks.data() + border(begin),
                                   border(end) - border(begin));
  for (size_t at = 0; at < pages.size(); at += kSmallestPageBytes) pages[at] = std::byte{0};
  ::madvise(pages.data(), pages.size(), MADV_FREE);
}

void KvMemory::Copy(std::span<const KvCopy> copies, WorkerTeam* team) const {
  CopyTogether(team, WorkersOf(team), [&](auto copy) {
    for (const KvCopy& one : copies) {
      if (one.what == KvCopy::What::kBlock) {
        copy(block(one.group, BlockId{one.to}), block(one.group, BlockId{one.from}),
             groups_[one.group].block_bytes);
      } else if (one.what == KvCopy::What::kNewestInputs) {
        copy(newest_inputs(one.to), newest_inputs(one.from), layout_.state.inputs_bytes);
      } else {
        for (uint32_t g = 0; g < layout_.group_count(); ++g) {
          copy(newest_keys(g, SequenceId{one.to}), newest_keys(g, SequenceId{one.from}),
               layout_.newest_keys_bytes(g));
        }
      }
    }
  });
}

}  // namespace kvasir
