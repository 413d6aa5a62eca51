#include "model/gpu/kv_tables.h"

#include <cstring>

#include "base/check.h"
#include "model/image_rows.h"

namespace kvasir {

GpuKvTables::GpuKvTables(GpuKvMemory& kv, GpuStep& step)
    : kv_(kv),
      step_(step),
      input_(step.input()),
      patch_(step.device().Require<gpu::PatchParams>("patch_input")),
      units_place_(input_.Reserve<gpu::InputList>(1)) {
  const size_t most_changes = size_t{step.limits().max_sequences} * layout().group_count();
  input_.ReserveForLists<gpu::CompleteUnit>(kv.max_passed_units());
  input_.ReserveForLists<gpu::WordRun>(most_changes);
  passed_units_.reserve(kv.max_passed_units());
  changes_.reserve(most_changes);
}

void GpuKvTables::Reserve(uint32_t positions) {
  table_blocks_ = layout().BlocksFor(positions);
  const size_t words = size_t{table_blocks_} * layout().group_count();
  input_.ReserveForLists<BlockId>(step_.limits().max_sequences * words);
  input_.ReserveResident(kv_.max_sequences() * words);
  tables_.assign(kv_.max_sequences() * words, kNoBlock);
}

gpu::LayerKv GpuKvTables::KvOf(uint32_t layer) const {
  gpu::LayerKv kv = kv_.KvOf(layer);
  kv.table_offset = layout().PlaceOf(layer).group * table_blocks_;
  return kv;
}

void GpuKvTables::Plan(const Batch& batch, std::span<gpu::StepRow> rows) {
  const ImageInput& images = step_.config().images;
  changes_.clear();
  passed_units_.clear();
  auto next = rows.begin();
  for (const BatchSequence& sequence : batch.sequences) {
    const uint32_t table = UpdateTables(sequence);
    const uint32_t last = sequence.start + static_cast<uint32_t>(sequence.tokens.size()) - 1;
    uint32_t passed = layout().staged() ? StageKeys(sequence, table) : 0;
    for (uint32_t position = sequence.start; position <= last; ++position) {
      const bool is_text = ImageAt(sequence.images, position) == nullptr;
      const auto token = static_cast<uint32_t>(Index(sequence.tokens[position - sequence.start]));
      const bool is_in_last_unit = position / kUnitTokens == last / kUnitTokens;
      const uint32_t turned = position + sequence.angle_offset;
      const GridPosition grid = GridPositionAt(
          sequence.images.first(images.has_grid() ? sequence.images.size() : 0), turned);
      *next++ = {is_text ? token : images.padding_token,
                 position,
                 table,
                 is_in_last_unit ? Index(sequence.kv.sequence) : passed,
                 turned,
                 grid.time,
                 grid.line,
                 grid.column};
      if (position % kUnitTokens == kUnitTokens - 1) ++passed;
    }
  }
  std::fill(next, rows.end(), gpu::StepRow{0, gpu::kNoPosition, 0, 0, 0, 0, 0, 0});
  *input_.host(units_place_) = input_.Append<gpu::CompleteUnit>(passed_units_);
  sent_changes_ = input_.Append<gpu::WordRun>(changes_);
  kv_.WaitForCopiesOf(batch);
}

// Returns the word at which the sequence's tables begin.
uint32_t GpuKvTables::UpdateTables(const BatchSequence& sequence) {
  const uint32_t end =
      layout().BlocksFor(sequence.start + static_cast<uint32_t>(sequence.tokens.size()));
  KV_CHECK_LT(Index(sequence.kv.sequence), kv_.max_sequences());
  KV_CHECK_LE(end, table_blocks_);
  const uint32_t own = Index(sequence.kv.sequence) * layout().group_count() * table_blocks_;
  for (uint32_t g = 0; g < layout().group_count(); ++g) {
    const uint32_t first = layout().FirstNeeded(g, sequence.start);
    std::span<const BlockId> blocks = sequence.kv.blocks[g].subspan(first, end - first);
    uint32_t at = own + g * table_blocks_ + first;
    // Nearly always, at most the last block is new. Comparing bytes is the fastest way to see that.
    const size_t old = blocks.size() - 1;
    const bool has_old = std::memcmp(blocks.data(), &tables_[at], old * sizeof(BlockId)) == 0;
    const size_t skipped = has_old ? old : 0;
    const auto equal = static_cast<uint32_t>(
        std::mismatch(blocks.begin() + skipped, blocks.end(), &tables_[at + skipped]).first -
        blocks.begin());
    blocks = blocks.subspan(equal);
    at += equal;
    if (blocks.empty()) continue;
    std::ranges::copy(blocks, &tables_[at]);
    changes_.push_back({input_.Append(blocks).first, input_.resident_word() + at,
                        static_cast<uint32_t>(blocks.size())});
  }
  return input_.resident_word() + own;
}

// Keys of 16 tokens are quantized together, when a step goes beyond them. Until then they stay with the
// sequence. Returns where the keys of the step's first unit go, if it is passed; the next one follows it.
uint32_t GpuKvTables::StageKeys(const BatchSequence& sequence, uint32_t table) {
  const auto next_staged = [&] {
    return kv_.max_sequences() + static_cast<uint32_t>(passed_units_.size());
  };
  const auto pass = [&](uint32_t unit, bool has_tokens) {
    KV_CHECK_LT(passed_units_.size(), kv_.max_passed_units());
    if (has_tokens) kv_.CopyStagedKeys(Index(sequence.kv.sequence), next_staged());
    passed_units_.push_back({next_staged(), table, unit * kUnitTokens});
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

void GpuKvTables::Launch() const {
  if (sent_changes_.count == 0) return;
  step_.device().Launch(patch_, {sent_changes_.count, 1, 1, 0},
                        {input_.device_words(),
                         input_.device(GpuStepInput::Place<gpu::WordRun>{sent_changes_.first})});
}

}  // namespace kvasir
