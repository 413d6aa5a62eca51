#include "model/gpu/kv_memory.h"

#include <algorithm>
#include <bit>

#include "base/check.h"
#include "gpu/matrices.h"
#include "model/scratch_layout.h"

namespace kvasir {

GpuKvMemory::GpuKvMemory(const KvLayout& layout, uint32_t max_sequences, GpuStep& step)
    : layout_(layout),
      device_(step.device()),
      input_(step.input()),
      max_sequences_(max_sequences),
      // Each sequence may end one unit that was full before, and another that it fills.
      max_passed_units_(layout.staged()
                            ? step.limits().max_rows / kUnitTokens + 2 * step.limits().max_sequences
                            : 0),
      units_place_(input_.Reserve<gpu::InputList>(1)),
      groups_(layout.group_count()) {
  input_.ReserveForLists<gpu::CompleteUnit>(max_passed_units_);
  input_.ReserveForLists<BlockId>(size_t{step.limits().max_sequences} * layout.group_count() *
                                  layout.BlocksFor(step.config().context_length));
  passed_units_.reserve(max_passed_units_);
}

Status GpuKvMemory::Allocate(std::span<const uint32_t> block_counts) {
  KV_CHECK_EQ(block_counts.size(), groups_.size());
  const auto lay_out = [&](std::byte* base) {
    ScratchLayout pieces(base, gpu::kAlignment);
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      Group& group = groups_[g];
      group.block_bytes = layout_.block_bytes(g);
      group.staged_bytes = layout_.newest_keys_bytes(g);
      group.blocks = pieces.Take<std::byte>(block_counts[g] * group.block_bytes);
      group.staged =
          pieces.Take<std::byte>((max_sequences_ + max_passed_units_) * group.staged_bytes);
      group.copying.resize(block_counts[g]);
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
  kv.blocks = reinterpret_cast<uint8_t*>(groups_[g].blocks + first);
  kv.block_bytes = groups_[g].block_bytes;
  if (layout_.groups[g].kv_heads > 1)
    kv.head_bytes = static_cast<uint32_t>(layout_.k_offset(g, slot, 1) - first);
  kv.v_offset = static_cast<uint32_t>(layout_.v_offset(g, slot, 0) - first);
  kv.k_unit_bytes = static_cast<uint32_t>(layout_.k_unit_bytes(g));
  kv.v_unit_bytes = static_cast<uint32_t>(layout_.v_unit_bytes(g));
  if (layout_.staged()) {
    kv.staged =
        reinterpret_cast<uint8_t*>(groups_[g].staged + layout_.newest_keys_offset(g, slot, 0));
    kv.staged_bytes = groups_[g].staged_bytes;
  }
  kv.group = g;
  kv.block_shift = static_cast<uint32_t>(std::countr_zero(layout_.block_tokens));
  kv.k_type = layout_.types.k;
  kv.v_type = layout_.types.v;
  return kv;
}

void GpuKvMemory::BeginStep(const Batch& batch, std::span<gpu::StepRow> rows) {
  passed_units_.clear();
  auto next = rows.begin();
  for (const BatchSequence& sequence : batch.sequences) {
    gpu::StepRow row = {};
    for (uint32_t g = 0; g < layout_.group_count(); ++g) row.tables[g] = AddTable(sequence, g);
    const uint32_t last = sequence.start + static_cast<uint32_t>(sequence.tokens.size()) - 1;
    uint32_t passed = layout_.staged() ? StageKeys(sequence) : 0;
    for (row.position = sequence.start; row.position <= last; ++row.position) {
      row.token = static_cast<uint32_t>(Index(sequence.tokens[row.position - sequence.start]));
      const bool is_in_last_unit = row.position / kUnitTokens == last / kUnitTokens;
      row.staged = is_in_last_unit ? Index(sequence.kv.sequence) : passed;
      if (row.position % kUnitTokens == kUnitTokens - 1) ++passed;
      *next++ = row;
    }
  }
  std::fill(next, rows.end(), gpu::StepRow{0, gpu::kNoPosition, {}, 0});
  *input_.host(units_place_) = input_.Append<gpu::CompleteUnit>(passed_units_);
  if (needs_copies_) device_.WaitForCopiesAside();
}

void GpuKvMemory::EndStep() {
  if (needs_copies_) ForgetCopies();
}

// Returns where the sequence's block 0 would be. Kernels add an index, which is at least `first`.
uint32_t GpuKvMemory::AddTable(const BatchSequence& sequence, uint32_t group) {
  const uint32_t first = layout_.FirstNeeded(group, sequence.start);
  const uint32_t end =
      layout_.BlocksFor(sequence.start + static_cast<uint32_t>(sequence.tokens.size()));
  const std::span<const BlockId> blocks = sequence.kv.blocks[group].subspan(first, end - first);
  const auto is_copying = [&](BlockId block) { return groups_[group].copying[Index(block)]; };
  if (has_copies_ && std::ranges::any_of(blocks, is_copying)) needs_copies_ = true;
  return input_.Append(blocks).first - first;
}

// Keys of 16 tokens are quantized together, when a step goes beyond them. Until then they stay with the
// sequence. Returns where the keys of the step's first unit go, if it is passed; the next one follows it.
uint32_t GpuKvMemory::StageKeys(const BatchSequence& sequence) {
  const auto next_staged = [&] {
    return max_sequences_ + static_cast<uint32_t>(passed_units_.size());
  };
  const auto pass = [&](uint32_t unit, bool has_tokens) {
    KV_CHECK_LT(passed_units_.size(), max_passed_units_);
    const uint32_t position = unit * kUnitTokens;
    gpu::CompleteUnit complete = {next_staged(), {}, position % layout_.block_tokens / kUnitTokens};
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      complete.blocks[g] = Index(sequence.kv.blocks[g][position / layout_.block_tokens]);
    }
    if (has_tokens) CopyStagedKeys(Index(sequence.kv.sequence), complete.staged);
    passed_units_.push_back(complete);
  };
  const uint32_t first = sequence.start / kUnitTokens;
  const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
  if (sequence.kv.newest_keys_complete) pass(first - 1, /*has_tokens=*/true);
  const uint32_t passed = next_staged();
  for (uint32_t unit = first; unit < (end - 1) / kUnitTokens; ++unit) {
    pass(unit, unit == first && sequence.start % kUnitTokens != 0);
  }
  return passed;
}

void GpuKvMemory::CopyStagedKeys(uint32_t from, uint32_t to) {
  for (const Group& group : groups_) {
    device_.Copy(group.staged + to * group.staged_bytes, group.staged + from * group.staged_bytes,
                 group.staged_bytes);
  }
}

void GpuKvMemory::Copy(std::span<const KvCopy> copies) {
  for (const KvCopy& copy : copies) {
    if (copy.what == KvCopy::What::kNewestKeys) {
      // The next step copies these again in the main queue, before it waits for the second one.
      CopyStagedKeys(copy.from, copy.to);
      continue;
    }
    const Group& group = groups_[copy.group];
    needs_copies_ = true;
    device_.CopyAside(group.blocks + copy.to * group.block_bytes,
                      group.blocks + copy.from * group.block_bytes, group.block_bytes);
  }
}

void GpuKvMemory::Read(uint32_t group, BlockId block, std::span<std::byte> to) {
  KV_CHECK_EQ(to.size(), groups_[group].block_bytes);
  groups_[group].copying[Index(block)] = has_copies_ = true;
  device_.CopyAside(to.data(), groups_[group].blocks + Index(block) * to.size(), to.size());
}

void GpuKvMemory::Write(uint32_t group, BlockId block, std::span<const std::byte> from) {
  KV_CHECK_EQ(from.size(), groups_[group].block_bytes);
  groups_[group].copying[Index(block)] = has_copies_ = true;
  device_.CopyAside(groups_[group].blocks + Index(block) * from.size(), from.data(), from.size());
}

size_t GpuKvMemory::UnfinishedCopies() {
  if (!device_.copies_aside_ended()) return SIZE_MAX;
  ForgetCopies();
  return 0;
}

void GpuKvMemory::ForgetCopies() {
  needs_copies_ = false;
  if (!std::exchange(has_copies_, false)) return;
  for (Group& group : groups_) std::fill(group.copying.begin(), group.copying.end(), false);
}

}  // namespace kvasir
