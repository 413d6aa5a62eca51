#include "stages/range_runner.h"

#include <algorithm>
#include <random>
#include <utility>

#include "base/clock.h"
#include "kv/sizing.h"
#include "stages/support.h"

namespace kvasir {
namespace {

// The bytes that the layers of `range` use in a block of one group, without its padding.
size_t UsedBytes(const KvLayout& range, uint32_t group) {
  const size_t head_bytes =
      range.block_tokens / kUnitTokens * (range.k_unit_bytes(group) + range.v_unit_bytes(group));
  return range.groups[group].layers.size() * range.groups[group].kv_heads * head_bytes;
}

StepLimits LimitsIn(const stages::Allocate& sizes) {
  return {sizes.max_rows, sizes.max_sequences, sizes.max_logits_rows};
}

}  // namespace

// Blocks and states have their layers in order, so the earlier layers' bytes are the offset.
KvSlicer::KvSlicer(const ModelConfig& config, const KvLayout& whole, LayerRange layers) {
  const KvLayout before = KvLayoutOfRange(config, whole, {0, layers.begin});
  const KvLayout own = KvLayoutOfRange(config, whole, layers);
  for (uint32_t group = 0; group < whole.group_count(); ++group) {
    kv_.push_back({UsedBytes(before, group), UsedBytes(own, group)});
    const auto first_slot = static_cast<uint32_t>(before.groups[group].layers.size());
    const size_t own_offset = own.index_offset(group, 0);
    index_keys_.push_back(
        {whole.index_offset(group, first_slot), own.block_bytes(group) - own_offset, own_offset});
  }
  if (!whole.has_states()) return;
  state_ = {before.state.bytes, own.state.bytes};
  piece_bytes_ = whole.block_bytes(whole.state_group());
  piece_count_ = whole.state_pieces();
}

KvSlicer::Slice KvSlicer::Of(const stages::SliceId& id) const {
  const bool is_kv = id.section == stages::Section::kKv;
  if (id.group < kv_.size()) return is_kv ? kv_[id.group] : index_keys_[id.group];
  if (!is_kv) return {};
  const size_t piece_begin = Index(id.block) % piece_count_ * piece_bytes_;
  const size_t begin = std::max(piece_begin, state_.offset);
  const size_t end = std::min(piece_begin + piece_bytes_, state_.offset + state_.bytes);
  if (begin >= end) return {};
  return {begin - piece_begin, end - begin, begin - state_.offset};
}

RangeRunner::RangeRunner(const KvLayout& whole, KvSlicer slicer,
                         std::unique_ptr<CpuModelRunner> cpu)
    : whole_(whole), slicer_(std::move(slicer)), cpu_(std::move(cpu)) {}

StatusOr<std::unique_ptr<RangeRunner>> RangeRunner::Create(const ModelConfig& config,
                                                           const Weights& weights,
                                                           const KvLayout& whole,
                                                           const stages::Allocate& sizes,
                                                           WorkerTeam& team) {
  KV_ASSIGN_OR_RETURN(
      KvMemory memory,
      KvMemory::AllocateRange(KvLayoutOfRange(config, whole, weights.layers()), sizes.block_counts,
                              sizes.sequence_ids, sizes.state_count));
  memory.Interleave(team.nodes());
  KV_ASSIGN_OR_RETURN(
      std::unique_ptr<CpuModelRunner> cpu,
      CpuModelRunner::Create(config, weights, std::move(memory), LimitsIn(sizes), team));
  return std::unique_ptr<RangeRunner>(
      new RangeRunner(whole, KvSlicer(config, whole, weights.layers()), std::move(cpu)));
}

// As in SizeKv, only the sequences that compute count for their newest keys and inputs.
StatusOr<uint64_t> RangeRunner::BytesFor(const ModelConfig& config, const Weights& weights,
                                         const KvLayout& whole, const stages::Allocate& sizes,
                                         WorkerTeam& team) {
  const KvLayout own = KvLayoutOfRange(config, whole, weights.layers());
  KV_ASSIGN_OR_RETURN(uint64_t bytes,
                      CpuModelRunner::ScratchBytes(config, weights, own, LimitsIn(sizes), team));
  for (uint32_t group = 0; group < own.group_count(); ++group) {
    bytes += uint64_t{sizes.block_counts[group]} * (own.block_bytes(group) + sizeof(BlockId));
  }
  const uint32_t computing = std::min(sizes.max_sequences, sizes.state_count / 2);
  return bytes + own.newest_keys_bytes() * sizes.max_sequences +
         uint64_t{sizes.state_count} * sizeof(BlockId) +
         StateBytes(own, {sizes.state_count, computing});
}

void RangeRunner::CopyKv(std::span<const KvCopy> copies) {
  own_copies_.clear();
  for (const KvCopy& copy : copies) {
    const bool is_of_states =
        copy.what == KvCopy::What::kNewestInputs ||
        (copy.what == KvCopy::What::kBlock && copy.group == whole_.state_group());
    if (!is_of_states || cpu_->kv_layout().has_states()) own_copies_.push_back(copy);
  }
  cpu_->CopyKv(own_copies_);
}

std::span<std::byte> RangeRunner::SliceOf(const stages::SliceId& id) const {
  const KvSlicer::Slice slice = slicer_.Of(id);
  if (slice.bytes == 0) return {};
  const uint32_t pieces = id.group == whole_.state_group() ? whole_.state_pieces() : 1;
  return {cpu_->kv_memory().block(id.group, BlockId{Index(id.block) / pieces}) + slice.own_offset,
          slice.bytes};
}

StatusOr<double> MeasureSpeed(const GgufFile& file, const ModelConfig& config,
                              WeightsLoadOptions loading, WorkerTeam& team) {
  constexpr uint32_t kRows = 64;
  constexpr int kMinRuns = 3, kMaxRuns = 40;
  constexpr TimeUs kEnoughUs = 400'000;
  const uint32_t layer = MinServerLayersOf(config);
  if (layer + 1 >= config.layer_count()) return 1.0;
  loading.layers = {layer, layer + 1};
  loading.known_digest = Digest();  // So nothing else of the file is read.
  KV_ASSIGN_OR_RETURN(const Weights weights, Weights::Load(file, config, team, loading));
  const KvLayout layout = KvLayoutFor(config, kUnitTokens);
  const uint32_t rows = std::min(kRows, config.context_length);
  const std::vector<BlockId> blocks = {BlockId{0}, BlockId{1}, BlockId{2}, BlockId{3}};
  const stages::Allocate sizes = {.kv_types = "",
                                  .block_counts = std::vector<uint32_t>(layout.group_count(), 4),
                                  .state_count = 4,
                                  .sequence_ids = 1,
                                  .max_rows = rows,
                                  .max_sequences = 1,
                                  .max_logits_rows = 1};
  KV_ASSIGN_OR_RETURN(const auto runner, RangeRunner::Create(config, weights, layout, sizes, team));

  const std::vector<TokenId> tokens(rows);
  Batch batch;
  BatchSequence& sequence = batch.sequences.emplace_back();
  sequence.tokens = tokens;
  sequence.logits_begin = rows;
  sequence.kv.blocks.fill(blocks);
  sequence.kv.state.to = std::span(blocks).first((rows - 1) / kUnitTokens);
  // Equal rows would all choose the same experts.
  std::vector<float> in(size_t{rows} * CutWidthOf(config)), out(in.size());
  std::minstd_rand noise;
  for (float& value : in) value = static_cast<float>(noise() % 2001) / 1000.0f - 1.0f;

  const SteadyClock clock;
  TimeUs best_us = kNever, total_us = 0;
  for (int run = 0; run < kMinRuns || (run < kMaxRuns && total_us < kEnoughUs); ++run) {
    const TimeUs start = clock.Now();
    runner->cpu().RunLayers(batch, in, out);
    const TimeUs elapsed_us = std::max<TimeUs>(clock.Now() - start, 1);
    best_us = std::min(best_us, elapsed_us);
    total_us += elapsed_us;
  }
  return rows * 1e6 / static_cast<double>(best_us);
}

}  // namespace kvasir
