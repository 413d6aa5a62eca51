#include "model/cpu/key_index.h"

#include <algorithm>
#include <array>

#include "base/check.h"
#include "kernels/attention/sparse.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

// Groups scored at a time, so that their keys stay in the L1 cache for all rows.
constexpr uint32_t kScoredGroups = 128;
constexpr uint32_t kBlockGroups = kUnitTokens / kGroupTokens;

}  // namespace

CpuKeyIndex::CpuKeyIndex(const ModelConfig& config, const KvMemory& kv, CpuStep& step,
                         StateStaging& states)
    : config_(config),
      kv_(kv),
      step_(step),
      states_(states),
      positions_(config),
      chosen_count_(config.Largest<Attention>(&Attention::chosen_groups)),
      max_groups_(config.context_length / kGroupTokens),
      rows_at_once_(std::max(step.worker_count(), 16u)),
      angles_(step.worker_count()) {
  KV_CHECK(chosen_count_ == 0 || kv.layout().block_tokens == kUnitTokens);
  choosing_.reserve(step.limits().max_rows);
}

void CpuKeyIndex::LayOut(ScratchLayout& scratch) {
  if (chosen_count_ == 0) return;
  const size_t rows = step_.limits().max_rows;
  queries_ = scratch.Take<float>(rows * config_.Largest<KeyIndex>(&KeyIndex::q_width));
  scores_ = scratch.Take<float>(size_t{rows_at_once_} * max_groups_);
  lists_ = scratch.Take<uint32_t>(rows * (chosen_count_ + 1));
}

void CpuKeyIndex::LayOutWorker(int worker, ScratchLayout& scratch) {
  if (chosen_count_ == 0) return;
  angles_[static_cast<size_t>(worker)] = scratch.Take<float>(positions_.record_floats());
}

void CpuKeyIndex::Plan() {
  choosing_.clear();
  for (uint32_t row = 0; row < step_.rows(); ++row) {
    if (Chooses(row)) choosing_.push_back(row);
  }
}

void CpuKeyIndex::Run(int worker, const KeyIndex& index, const BoundPart& part,
                      const Activations& input) {
  const auto [group, slot] = kv_.layout().PlaceOf(part.layer);
  const Site site = {
      worker, index, part, states_.SiteOf(part), group, kv_.layout().index_offset(group, slot)};
  const uint32_t width = index.q_width();
  const CpuStep::Product products[] = {
      {&part.matrix(KeyIndex::kK), site.state.record(0), site.state.shape.record_floats()},
      {&part.matrix(KeyIndex::kQ), queries_, width}};
  step_.Multiply(worker, StepPhase::kQkv, input,
                 std::span(products).first(choosing_.empty() ? 1 : 2));
  step_.ShareRows(worker, StepPhase::kRope, input.rows, [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      const uint32_t position = step_.place(row).position;
      if ((position + 1) % kGroupTokens == 0) StoreKey(site, row);
      if (!Chooses(row)) continue;
      PrepareHeads(site, KeyIndex::kQNorm, row, position, {RowOf(queries_, row, width), width});
    }
  });
  step_.ShareRowSlices(worker, StepPhase::kCollect, [&](uint32_t row, Slice slice) {
    states_.Keep(worker, site.state, row, slice);
  });
  for (size_t at = 0; at < choosing_.size(); at += rows_at_once_) {
    Choose(site, std::span(choosing_).subspan(
                     at, std::min<size_t>(rows_at_once_, choosing_.size() - at)));
  }
}

std::byte* CpuKeyIndex::KeyOf(const Site& site, uint32_t row, uint32_t group) const {
  const BlockId block = step_.sequence(row).kv.blocks[site.kv_group][group / kBlockGroups];
  return kv_.block(site.kv_group, block) + site.offset +
         group % kBlockGroups * IndexKeyBytes(site.index.dim);
}

// Normalizes heads, and applies RoPE for `position` in the row's sequence.
void CpuKeyIndex::PrepareHeads(const Site& site, KeyIndex::Role norm, uint32_t row,
                               uint32_t position, std::span<float> heads) const {
  const RopeConfig& rope = config_.layers[site.part.layer].Find<Attention>()->rope;
  float* const record = angles_[static_cast<size_t>(site.worker)];
  positions_.Fill(position, record, step_.sequence(row).images);
  const std::span<const float> angles(record + positions_.place(site.part.layer).angles, rope.dim);
  for (size_t at = 0; at < heads.size(); at += site.index.dim) {
    const std::span<float> head = heads.subspan(at, site.index.dim);
    RmsNorm(head, site.part.vector(norm), config_.norm_eps, head);
    Rope(head.first(rope.dim), angles.first(rope.dim / 2), angles.last(rope.dim / 2), rope.pairing);
  }
}

// A key that a rejected draft token has completed is stored again before any row scores it.
void CpuKeyIndex::StoreKey(const Site& site, uint32_t row) {
  const CpuStep::RowPlace& at = step_.place(row);
  const uint32_t first = at.position + 1 - kGroupTokens;
  std::array<float, kMaxHeadDim> mean{};
  const std::span<float> key = std::span(mean).first(site.index.dim);
  for (uint32_t position = first; position <= at.position; ++position) {
    AddScaled(key, 1.0f / kGroupTokens,
              {StateStaging::InputAt(site.state, at.sequence, position), key.size()});
  }
  PrepareHeads(site, KeyIndex::kKNorm, row, first, key);
  WriteIndexKey(key, KeyOf(site, row, first / kGroupTokens));
  step_.moved(site.worker).kv_written += IndexKeyBytes(site.index.dim);
}

void CpuKeyIndex::Score(const Site& site, uint32_t row, uint32_t first_group, float* scores) {
  if (first_group >= CompleteGroups(row)) return;
  const uint32_t count = std::min(kScoredGroups, CompleteGroups(row) - first_group);
  const size_t key_bytes = IndexKeyBytes(site.index.dim);
  const std::byte* keys[kScoredGroups];
  for (uint32_t i = 0; i < count; ++i) {
    keys[i] = i % kBlockGroups == 0 ? KeyOf(site, row, first_group + i) : keys[i - 1] + key_bytes;
  }
  const uint32_t width = site.index.q_width();
  ScoreGroups({RowOf(queries_, row, width), width}, site.index.dim, {keys, count},
              scores + first_group);
  step_.moved(site.worker).kv_read += count * key_bytes;
}

void CpuKeyIndex::Choose(const Site& site, std::span<const uint32_t> rows) {
  const auto count = static_cast<uint32_t>(rows.size());
  uint32_t groups = 0;
  for (const uint32_t row : rows) groups = std::max(groups, CompleteGroups(row));
  const uint32_t units = (groups + kScoredGroups - 1) / kScoredGroups * count;
  step_.ShareRows(site.worker, StepPhase::kAttention, units, [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      Score(site, rows[i % count], i / count * kScoredGroups, RowOf(scores_, i % count, groups));
    }
  });
  step_.Share(site.worker, StepPhase::kAttention, count, 1, [&](uint32_t i, uint32_t) {
    const std::span<uint32_t> list = ListOf(rows[i]);
    list.back() = CompleteGroups(rows[i]);  // The unfinished group, which may be empty.
    ChooseGroups({RowOf(scores_, i, groups), list.back()}, list.first(chosen_count_));
  });
}

}  // namespace kvasir
