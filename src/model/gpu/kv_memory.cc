#include "model/gpu/kv_memory.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "base/check.h"
#include "gpu/matrices.h"
#include "model/scratch_layout.h"

namespace kvasir {

GpuKvMemory::GpuKvMemory(KvLayout layout, uint32_t max_sequences, const StepLimits& limits,
                         gpu::Device& device)
    : layout_(std::move(layout)),
      device_(device),
      max_sequences_(max_sequences),
      // Each sequence may end one unit that was full before, and another that it fills.
      max_passed_units_(layout_.staged() ? limits.max_rows / kUnitTokens + 2 * limits.max_sequences
                                         : 0) {}

GpuKvMemory::~GpuKvMemory() {
  if (pools_.empty()) return;
  device_.WaitForCopiesAside();
  device_.Synchronize();
}

Status GpuKvMemory::Allocate(std::span<const uint32_t> block_counts, StateCounts states) {
  KV_CHECK_EQ(block_counts.size(), layout_.group_count());
  const auto add = [&](uint32_t count, size_t bytes, size_t staged_bytes) {
    pools_.push_back({nullptr, bytes, std::vector<LastCopies>(count), nullptr, staged_bytes});
  };
  for (uint32_t g = 0; g < layout_.group_count(); ++g)
    add(block_counts[g], layout_.block_bytes(g), layout_.newest_keys_bytes(g));
  if (layout_.has_states()) {
    add(states.slots == 0 ? max_sequences_ : states.slots, layout_.state_slot_bytes(), 0);
    add(states.computing == 0 ? max_sequences_ : states.computing, layout_.state.inputs_bytes, 0);
  }
  const auto lay_out = [&](std::byte* base) {
    ScratchLayout pieces(base, gpu::kAlignment);
    for (Pool& pool : pools_) {
      pool.blocks = pieces.Take<std::byte>(pool.copies.size() * pool.block_bytes);
      pool.staged =
          pieces.Take<std::byte>((max_sequences_ + max_passed_units_) * pool.staged_bytes);
    }
    return pieces.used();
  };
  KV_ASSIGN_OR_RETURN(memory_, device_.Allocate(lay_out(nullptr)));
  lay_out(memory_.data());
  return OkStatus();
}

gpu::LayerKv GpuKvMemory::KvOf(uint32_t layer) const {
  const auto [g, slot] = layout_.PlaceOf(layer);
  const size_t first = layout_.k_offset(g, slot, 0);
  gpu::LayerKv kv = {};
  kv.blocks = reinterpret_cast<uint8_t*>(pools_[g].blocks + first);
  kv.block_bytes = pools_[g].block_bytes;
  if (layout_.groups[g].kv_heads > 1)
    kv.head_bytes = static_cast<uint32_t>(layout_.k_offset(g, slot, 1) - first);
  kv.v_offset = static_cast<uint32_t>(layout_.v_offset(g, slot, 0) - first);
  kv.k_unit_bytes = static_cast<uint32_t>(layout_.k_unit_bytes(g));
  kv.v_unit_bytes = static_cast<uint32_t>(layout_.v_unit_bytes(g));
  if (layout_.staged()) {
    kv.staged =
        reinterpret_cast<uint8_t*>(pools_[g].staged + layout_.newest_keys_offset(g, slot, 0));
    kv.staged_bytes = pools_[g].staged_bytes;
  }
  kv.block_shift = static_cast<uint32_t>(std::countr_zero(layout_.block_tokens));
  kv.k_type = layout_.types.k;
  kv.v_type = layout_.types.v;
  return kv;
}

uint64_t GpuKvMemory::Hindrance(uint32_t pool, BlockId block, bool writes) const {
  if (block == kNoBlock) return 0;
  const LastCopies& last = pools_[pool].copies[Index(block)];
  return writes ? last.any : last.load;
}

uint64_t GpuKvMemory::HindranceOf(const BatchSequence& sequence) const {
  uint64_t newest = 0;
  const auto meet = [&](uint32_t pool, BlockId block, bool writes) {
    newest = std::max(newest, Hindrance(pool, block, writes));
  };
  const uint32_t written =
      (sequence.start - (sequence.kv.newest_keys_complete ? 1 : 0)) / layout_.block_tokens;
  const uint32_t end =
      layout_.BlocksFor(sequence.start + static_cast<uint32_t>(sequence.tokens.size()));
  for (uint32_t g = 0; g < layout_.group_count(); ++g) {
    // Unless something is being loaded, the long contexts need no look.
    const uint32_t first =
        last_load_ > awaited_ ? std::min(layout_.FirstNeeded(g, sequence.start), written) : written;
    for (uint32_t i = first; i < end; ++i) meet(g, sequence.kv.blocks[g][i], i >= written);
  }
  if (!layout_.has_states()) return newest;
  meet(layout_.state_group(), sequence.kv.state.from, /*writes=*/false);
  for (const BlockId slot : sequence.kv.state.to)
    meet(layout_.state_group(), slot, /*writes=*/true);
  return newest;
}

void GpuKvMemory::WaitFor(uint64_t copy) {
  if (copy <= awaited_) return;
  device_.WaitForCopiesAside();
  awaited_ = started_;
}

void GpuKvMemory::WaitForCopiesOf(const Batch& batch) {
  for (const BatchSequence& sequence : batch.sequences) {
    if (awaited_ < started_) WaitFor(HindranceOf(sequence));
  }
}

void GpuKvMemory::CopyStagedKeys(uint32_t from, uint32_t to) {
  for (const Pool& pool : pools_) {
    device_.Copy(pool.staged + to * pool.staged_bytes, pool.staged + from * pool.staged_bytes,
                 pool.staged_bytes);
  }
}

void GpuKvMemory::Copy(std::span<const KvCopy> copies) {
  for (const KvCopy& copy : copies) {
    if (copy.what == KvCopy::What::kNewestKeys) {
      CopyStagedKeys(copy.from, copy.to);
      continue;
    }
    const uint32_t index = copy.what == KvCopy::What::kBlock ? copy.group : layout_.inputs_pool();
    WaitFor(std::max(Hindrance(index, BlockId{copy.from}, /*writes=*/false),
                     Hindrance(index, BlockId{copy.to}, /*writes=*/true)));
    const Pool& pool = pools_[index];
    device_.Copy(pool.blocks + copy.to * pool.block_bytes,
                 pool.blocks + copy.from * pool.block_bytes, pool.block_bytes);
    main_has_copies_ = true;
  }
}

// Returns the address of a block as stores see it. For states, that is a piece of a slot.
std::byte* GpuKvMemory::StartCopy(uint32_t group, BlockId block, size_t bytes, bool loads) {
  KV_CHECK_EQ(bytes, layout_.block_bytes(group));
  if (std::exchange(main_has_copies_, false)) device_.LetCopiesAsideWait();
  const uint32_t pieces = group == layout_.state_group() ? layout_.state_pieces() : 1;
  LastCopies& last = pools_[group].copies[Index(block) / pieces];
  last.any = ++started_;
  if (loads) last.load = last_load_ = started_;
  return pools_[group].blocks + Index(block) * bytes;
}

void GpuKvMemory::Read(uint32_t group, BlockId block, std::span<std::byte> to) {
  device_.CopyAside(to.data(), StartCopy(group, block, to.size(), /*loads=*/false), to.size());
}

void GpuKvMemory::Write(uint32_t group, BlockId block, std::span<const std::byte> from) {
  device_.CopyAside(StartCopy(group, block, from.size(), /*loads=*/true), from.data(), from.size());
}

void GpuKvMemory::ReadAtOnce(BlockId block, std::span<std::byte> to) {
  device_.Copy(to.data(), pools_[0].blocks + Index(block) * to.size(), to.size());
  device_.Synchronize();
}

void GpuKvMemory::WriteAtOnce(BlockId block, std::span<const std::byte> from) {
  device_.Copy(pools_[0].blocks + Index(block) * from.size(), from.data(), from.size());
  device_.Synchronize();
}

// Under load the queue is never empty, so a mark tells how far it has come.
size_t GpuKvMemory::UnfinishedCopies() {
  while (ended_ < started_) {
    if (marked_ == ended_) {
      device_.MarkCopiesAside(mark_);
      marked_ = started_;
    }
    if (!device_.HasPassed(mark_)) break;
    ended_ = marked_;
  }
  awaited_ = std::max(awaited_, ended_);
  return started_ - ended_;
}

}  // namespace kvasir
