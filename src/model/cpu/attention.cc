#include "model/cpu/attention.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "kernels/attention/head_spread.h"
#include "kernels/attention/r8_job.h"
#include "kernels/attention/sparse.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

// So many keys and values of each row are stored by one piece.
constexpr uint32_t kStoredFloats = 512;
// One worker merges fewer chunks than these in less time than a barrier takes.
constexpr uint32_t kTeamMergeChunks = 16;

uint32_t WholeCacheLines(uint32_t floats) { return (floats + 15) / 16 * 16; }

// The part of `bias` that belongs to `head`; empty where the model has none.
std::span<const float> HeadBias(std::span<const float> bias, uint32_t head, uint32_t head_dim) {
  return bias.empty() ? bias : bias.subspan(size_t{head} * head_dim, head_dim);
}

// The weights of the norm that each head gets by itself; empty where there is none.
std::span<const float> HeadNorm(const Attention& shape, const BoundPart& part, uint32_t role) {
  return shape.qk_norm_across_heads ? std::span<const float>() : part.vector(role);
}

// The largest equal share of a KV head's query heads that a tile holds.
uint32_t BandHeads(const Attention& shape) {
  uint32_t heads = std::min(shape.group(), kMaxAttentionRows);
  while (shape.group() % heads != 0) --heads;
  return heads;
}

// Into how many parts each band is divided, so that more of the team gets one of `pieces`. Every part
// reads the KV again, and storing the KV becomes a phase. That only pays for four parts or more, and
// behind about a hundred tokens.
uint32_t BandParts(uint32_t band_heads, std::span<const AttentionPiece> pieces, uint32_t team) {
  constexpr uint64_t kMinCost = 1024;
  if (pieces.empty() || pieces.front().cost < kMinCost) return 1;
  const size_t workers = team / pieces.size();
  for (auto parts = static_cast<uint32_t>(std::min<size_t>(band_heads, workers)); parts >= 4;
       --parts) {
    if (band_heads % parts == 0) return parts;
  }
  return 1;
}

// Unbounded, the partial results of a long context would take gigabytes of the memory plan.
uint32_t MaxStateSlots(const AttentionPlan::Options& options, uint64_t slot_bytes,
                       const StepLimits& limits) {
  // This holds about two rows of 131,072 tokens for each worker; a step with more has enough whole tiles.
  const auto slots_of = [&](uint32_t workers) {
    return std::min(AttentionPlan::UsefulStates(options, workers),
                    std::max(workers, 8U) * (uint64_t{32} << 20) / slot_bytes);
  };
  return static_cast<uint32_t>(std::min(slots_of(options.worker_count),
                                        slots_of(2) + limits.team_attention_bytes / slot_bytes));
}

// A head's share of a row is too short for the processor's prefetcher, and the next row is far away.
void Fetch(const float* values, uint32_t count) {
  for (uint32_t i = 0; i < count; i += 16) __builtin_prefetch(values + i, 0, 2);
}

uint32_t GatesWidth(const Attention& shape) {
  if (shape.gate == AttentionGate::kNone) return 0;
  return shape.gate == AttentionGate::kInQueries ? 2 * shape.q_width() : shape.q_width();
}

}  // namespace

CpuAttention::CpuAttention(const ModelConfig& config, LayerRange layers, const KvMemory& kv,
                           const CpuKeyIndex& index, CpuRelative& relative, CpuStep& step,
                           CpuStream& stream)
    : config_(config),
      kv_(kv),
      layout_(kv.layout()),
      index_(index),
      relative_(relative),
      step_(step),
      stream_(stream),
      positions_(config),
      record_stride_(WholeCacheLines(positions_.record_floats())),
      max_blocks_(layout_.BlocksFor(config.context_length)),
      staging_(kv, step.limits()),
      latent_(config, step),
      places_(config.layer_count()),
      own_(step.worker_count()) {
  for (uint32_t i = layers.begin; i < layers.end; ++i) {
    const Attention* shape = config.layers[i].Find<Attention>();
    if (shape == nullptr) continue;
    places_[i].kv = layout_.PlaceOf(shape->kv_layer.value_or(i));
    shares_kv_ = shares_kv_ || shape->kv_layer.has_value();
    places_[i].tiling = FindOrAddTiling(*shape, places_[i].kv.group);
  }
  order_.reserve(step.limits().max_sequences);
  if (shares_kv_) logits_batch_.sequences.reserve(step.limits().max_sequences);
}

uint32_t CpuAttention::FindOrAddTiling(const Attention& shape, uint32_t kv_group) {
  for (uint32_t i = 0; i < tilings_.size(); ++i) {
    if (tilings_[i].kv_group == kv_group && tilings_[i].query_group == shape.group()) return i;
  }
  const uint32_t band_heads = BandHeads(shape);
  const uint32_t band_count = shape.head_count / band_heads;
  const uint32_t state_floats = WholeCacheLines(band_heads * (shape.value_dim() + 2));
  AttentionPlan::Options options = {.kv_heads = band_count,
                                    .group = band_heads,
                                    .window = layout_.groups[kv_group].window,
                                    .worker_count = step_.worker_count(),
                                    .max_rows = step_.limits().max_rows,
                                    .context_length = config_.context_length,
                                    .block_tokens = layout_.block_tokens,
                                    .kv_group = kv_group,
                                    .sees_whole_images = config_.images.SeesWhole(shape.window),
                                    .chosen_groups = shape.chosen_groups};
  options.max_states = MaxStateSlots(options, state_floats * sizeof(float), step_.limits());
  AttentionPlan plan(options);
  std::vector<std::atomic<uint32_t>> chunks_left(plan.max_states());
  tilings_.push_back({kv_group, shape.group(), shape.head_count, band_heads, state_floats,
                      std::move(plan), std::move(chunks_left)});
  return static_cast<uint32_t>(tilings_.size()) - 1;
}

void CpuAttention::LayOut(ScratchLayout& scratch) {
  const StepLimits& limits = step_.limits();
  const size_t rows = limits.max_rows;
  const uint32_t q_width = config_.Largest<Attention>(&Attention::q_width);
  const uint32_t kv_width = config_.Largest<Attention>(&Attention::kv_width);
  q_ = scratch.Take<float>(rows * q_width);
  k_ = scratch.Take<float>(rows * kv_width);
  v_ = scratch.Take<float>(rows * kv_width);
  gates_ = scratch.Take<float>(rows * config_.Largest<Attention>(GatesWidth));
  const uint32_t attended_width = config_.Largest<Attention>(&Attention::attended_width);
  attended_ = scratch.Take<float>(rows * attended_width);
  attended_q_ = scratch.Take<std::byte>(ActivationBytes(limits.max_rows, attended_width));
  latent_.LayOut(scratch);
  position_records_ = scratch.Take<float>(rows * record_stride_);
  staging_.set_scratch(scratch.Take<std::byte>(staging_.scratch_bytes()));
  size_t state_floats = 0;
  for (const Tiling& tiling : tilings_) {
    state_floats = std::max(state_floats, size_t{tiling.plan.max_states()} * tiling.state_floats);
  }
  partial_results_ = scratch.Take<float>(state_floats);
  block_addresses_ =
      scratch.Take<const std::byte*>(layout_.groups.size() * limits.max_sequences * max_blocks_);
}

void CpuAttention::LayOutWorker(int worker, ScratchLayout& scratch) {
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.q = scratch.Take<float>(size_t{kMaxAttentionRows} *
                              config_.Largest<Attention>(&Attention::head_dim));
  own.attend = scratch.Take<float>(config_.Largest<Attention>([](const Attention& shape) {
    return AttendScratchFloats(kMaxAttentionRows, 1, shape.value_dim());
  }));
  own.gathered = scratch.Take<std::byte>(config_.Largest<Attention>([](const Attention& shape) {
    return shape.chosen_groups == 0 ? 0 : GatherScratchBytes(shape.head_dim);
  }));
  latent_.LayOutWorker(worker, scratch);
}

const std::byte** CpuAttention::BlockAddresses(uint32_t kv_group, size_t sequence) const {
  return block_addresses_ +
         (size_t{kv_group} * step_.limits().max_sequences + sequence) * max_blocks_;
}

// Block numbers become addresses once a step, for all layers.
void CpuAttention::ResolveBlocks() {
  const Batch& batch = step_.batch();
  for (uint32_t g = 0; g < layout_.group_count(); ++g) {
    for (size_t s = 0; s < batch.sequences.size(); ++s) {
      const BatchSequence& sequence = batch.sequences[s];
      const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
      const std::byte** const addresses = BlockAddresses(g, s);
      const uint32_t block_end = layout_.BlocksFor(end);
      for (uint32_t i = layout_.FirstNeeded(g, sequence.start); i < block_end; ++i) {
        addresses[i] = kv_.block(g, sequence.kv.blocks[g][i]);
      }
    }
  }
}

void CpuAttention::Plan() {
  const Batch& batch = step_.batch();
  staging_.Plan(batch);
  ResolveBlocks();
  OrderByPrefix(batch, order_);
  BuildPlans(batch);
}

// The same sequences, each cut to its rows with logits, so that their numbers stay valid.
void CpuAttention::PlanLogitsRows() {
  logits_batch_.sequences = step_.batch().sequences;
  for (BatchSequence& sequence : logits_batch_.sequences) {
    sequence.tokens = sequence.tokens.subspan(sequence.logits_begin);
    sequence.start += std::exchange(sequence.logits_begin, 0);
  }
  std::erase_if(order_, [&](uint32_t s) { return logits_batch_.sequences[s].tokens.empty(); });
  BuildPlans(logits_batch_);
}

void CpuAttention::BuildPlans(const Batch& batch) {
  for (Tiling& tiling : tilings_) {
    const auto build = [&](uint32_t parts) {
      tiling.band_heads = tiling.max_band_heads / parts;
      tiling.band_count = tiling.head_count / tiling.band_heads;
      tiling.plan.CutFor(step_.running_count(), parts);
      tiling.plan.Build(batch, order_, {BlockAddresses(tiling.kv_group, 0), max_blocks_});
    };
    build(1);
    const uint32_t parts =
        BandParts(tiling.max_band_heads, tiling.plan.pieces(), step_.running_count());
    if (parts > 1) build(parts);
    tiling.team_merges = false;
    for (const PlannedTile& tile : tiling.plan.tiles()) {
      if (!tile.is_cut()) continue;
      tiling.team_merges = tiling.team_merges || tile.chunk_count >= kTeamMergeChunks;
      for (uint32_t band = 0; band < tiling.band_count; ++band) {
        tiling.chunks_left[tile.first_counter + band].store(tile.chunk_count,
                                                            std::memory_order_relaxed);
      }
    }
  }
}

void CpuAttention::PrepareRow(uint32_t row) {
  const BatchSequence& sequence = step_.sequence(row);
  positions_.Fill(step_.place(row).position + sequence.angle_offset,
                  RowOf(position_records_, row, record_stride_), sequence.images);
}

CpuAttention::Site CpuAttention::SiteOf(int worker, const Attention& shape, const BoundPart& part) {
  const LayerPlace& place = places_[part.layer];
  Tiling& tiling = tilings_[place.tiling];
  const bool reads_only_own_kv = tiling.plan.one_tile_each() && !staging_.crosses() &&
                                 tiling.band_count == shape.kv_head_count;
  return {.worker = worker,
          .shape = shape,
          .part = part,
          .kv = place.kv,
          .numbers = positions_.place(part.layer),
          .tiling = tiling,
          .query_floats = tiling.band_heads * shape.head_dim,
          .result_floats = tiling.band_heads * shape.value_dim(),
          .drops_rows = step_.drops_rows() && part.keeps_last,
          .pieces_store = reads_only_own_kv && !shape.kv_layer.has_value(),
          .team_merges = tiling.team_merges,
          .adapts_output = step_.adapters().Changes(part.matrix(Attention::kOutput))};
}

void CpuAttention::KeepKv(int worker, const Attention& shape, const BoundPart& part,
                          const Activations& input) {
  const Site site = SiteOf(worker, shape, part);
  Project(site, input, /*only_kv=*/true);
  if (shape.qk_norm_across_heads) NormalizeAcrossHeads(site);
  StoreAll(site);
}

void CpuAttention::Run(int worker, const Attention& shape, const BoundPart& part,
                       const Activations& input) {
  const Site site = SiteOf(worker, shape, part);
  Project(site, input, /*only_kv=*/false);
  if (shape.qk_norm_across_heads) NormalizeAcrossHeads(site);
  if (!site.pieces_store && !shape.kv_layer.has_value()) StoreAll(site);
  AttendAll(site);
  if (site.team_merges) MergeAll(site);
  if (site.drops_rows) {
    if (step_.logits_rows() == 0) return;
    if (worker == 0) KeepLogitsRows(site);
    step_.EndPhase(worker, StepPhase::kCollect);
  } else if (!site.pieces_quantize() && !shape.is_latent()) {
    // A band's output ends inside a block of 32: quantize when all of them are there.
    step_.Share(worker, StepPhase::kCollect, input.rows, 1, [&](uint32_t begin, uint32_t end) {
      for (uint32_t row = begin; row < end; ++row) QuantizeAttendedRow(site, row);
    });
  }
  const Activations results =
      shape.is_latent() ? latent_.Expand(worker, shape, part, attended_) : Attended(site);
  stream_.AddProduct(worker, StepPhase::kOutput, part.matrix(Attention::kOutput), results,
                     part.vector(Attention::kOutputBias));
}

// A matrix that the part lacks has no rows, and so no panels to compute.
void CpuAttention::Project(const Site& site, const Activations& input, bool only_kv) {
  const Attention& shape = site.shape;
  if (shape.is_latent()) return latent_.Project(site.worker, shape, site.part, input, q_, k_);
  if (shape.is_relative()) {
    const float* growth =
        shape.query_growth.rate == 0.0 ? nullptr : position_records_ + site.numbers.query_factor;
    return relative_.Project(site.worker, shape, site.part, input,
                             {q_, k_, v_, gates_, growth, record_stride_});
  }
  const PackedMatrix& queries = site.part.matrix(Attention::kQ);
  const CpuStep::Product products[] = {
      {&queries, shape.gate == AttentionGate::kInQueries ? gates_ : q_, queries.rows},
      {&site.part.matrix(Attention::kK), k_, shape.kv_width()},
      {&site.part.matrix(Attention::kV), v_, shape.kv_width()},
      {&site.part.matrix(Attention::kGate), gates_, shape.q_width()}};
  step_.Multiply(
      site.worker, StepPhase::kQkv, input,
      only_kv ? std::span(products).subspan(1, 2) : std::span<const CpuStep::Product>(products));
}

void CpuAttention::NormalizeAcrossHeads(const Site& site) {
  step_.ShareRows(site.worker, StepPhase::kRope, step_.rows(), [&](uint32_t begin, uint32_t end) {
    for (const auto& [rows, role] : {std::pair(q_, Attention::kQNorm), {k_, Attention::kKNorm}}) {
      const std::span<const float> norm = site.part.vector(role);
      for (uint32_t row = begin; row < end; ++row) {
        const std::span<float> values(rows + row * norm.size(), norm.size());
        RmsNorm(values, norm, config_.norm_eps, values);
      }
    }
  });
}

void CpuAttention::KeepLogitsRows(const Site& site) {
  stream_.MoveLogitsRows();
  step_.MoveLogitsRows(attended_, site.shape.attended_width());
  if (shares_kv_) {
    step_.MoveLogitsRows(position_records_, record_stride_);
    PlanLogitsRows();
  }
  step_.KeepLogitsRows();
  if (site.shape.is_latent()) return;
  for (uint32_t row = 0; row < step_.rows(); ++row) QuantizeAttendedRow(site, row);
}

void CpuAttention::QuantizeAttendedRow(const Site& site, uint32_t row) {
  const uint32_t width = site.shape.attended_width();
  QuantizeRow({RowOf(attended_, row, width), width}, row, Attended(site));
}

// Applies bias, norm and RoPE to one head of batch row `row`, in place.
void CpuAttention::PrepareHead(const Site& site, std::span<float> head, std::span<const float> bias,
                               std::span<const float> norm, uint32_t row) const {
  if (!bias.empty()) Add(head, bias);
  if (!norm.empty()) RmsNorm(head, norm, config_.norm_eps, head);
  if (const RopeConfig& rope = site.shape.rope; rope.dim != 0) {
    const uint32_t half = rope.dim / 2;
    const float* const cosine = RowOf(position_records_, row, record_stride_) + site.numbers.angles;
    Rope(head.subspan(site.shape.rope_begin(), rope.dim), {cosine, half}, {cosine + half, half},
         rope.pairing);
  }
}

// Writes the query heads of one band to `queries`. They are spread if keys of the stored type are.
void CpuAttention::PrepareQueries(const Site& site, float* queries, uint32_t row,
                                  uint32_t band) const {
  const Attention& shape = site.shape;
  const uint32_t dim = shape.head_dim;
  for (uint32_t g = 0; g < site.tiling.band_heads; ++g) {
    const uint32_t index = band * site.tiling.band_heads + g;
    const float* const product = shape.gate == AttentionGate::kInQueries
                                     ? RowOf(gates_, row * shape.head_count + index, 2 * dim)
                                     : RowOf(q_, row * shape.head_count + index, dim);
    const std::span<float> head(RowOf(queries, g, dim), dim);
    std::memcpy(head.data(), product, head.size_bytes());
    PrepareHead(site, head, HeadBias(site.part.vector(Attention::kQBias), index, dim),
                HeadNorm(shape, site.part, Attention::kQNorm), row);
    if (shape.query_growth.rate != 0.0) {
      Scale(head, RowOf(position_records_, row, record_stride_)[site.numbers.query_factor]);
    }
    if (SpreadsK(layout_.types.k)) SpreadHead(layout_.types.k, head);
  }
}

// K (after RoPE) and V of one head of batch row `row` to their units. Keys of a staged type are
// kept as f16 until their unit is complete.
void CpuAttention::StoreKv(const Site& site, uint32_t row, uint32_t kv_head) {
  const uint32_t dim = site.shape.head_dim;
  const auto [group, slot] = site.kv;
  const std::span<float> k(RowOf(k_, row, site.shape.kv_width()) + kv_head * dim, dim);
  const std::span<float> v(RowOf(v_, row, site.shape.kv_width()) + kv_head * dim, dim);
  if (site.shape.v_from_k) std::copy(k.begin(), k.end(), v.begin());
  PrepareHead(site, k, HeadBias(site.part.vector(Attention::kKBias), kv_head, dim),
              HeadNorm(site.shape, site.part, Attention::kKNorm), row);
  if (SpreadsK(layout_.types.k)) SpreadHead(layout_.types.k, k);
  const CpuStep::RowPlace& at = step_.place(row);
  const KvView& view = step_.batch().sequences[at.sequence].kv;
  std::byte* const block = kv_.block(group, view.blocks[group][at.position / layout_.block_tokens]);
  const size_t unit = at.position % layout_.block_tokens / kUnitTokens;
  const size_t k_bytes = layout_.k_unit_bytes(group);
  const size_t v_bytes = layout_.v_unit_bytes(group);
  const uint32_t token = at.position % kUnitTokens;
  if (staging_.staged()) {
    WriteK(KvType::kF16, k, staging_.OwnUnit({group, slot, kv_head}, at.sequence, at.position),
           token);
  } else {
    WriteK(layout_.types.k, k, block + layout_.k_offset(group, slot, kv_head) + unit * k_bytes,
           token);
  }
  if (!site.shape.is_latent()) {
    StoreValue(site, v, kv_head, block + layout_.v_offset(group, slot, kv_head) + unit * v_bytes,
               token);
  }
  step_.moved(site.worker).kv_written += (k_bytes + v_bytes) / kUnitTokens;
}

void CpuAttention::StoreValue(const Site& site, std::span<float> v, uint32_t kv_head,
                              std::byte* unit, uint32_t token) const {
  const Attention& shape = site.shape;
  if (shape.qkv_bias)
    Add(v, HeadBias(site.part.vector(Attention::kVBias), kv_head, shape.head_dim));
  if (shape.v_norm) RmsNormUnweighted(v, config_.norm_eps);
  if (SpreadsV(layout_.types.v)) SpreadHead(layout_.types.v, v);
  WriteV(layout_.types.v, v, unit, token);
}

// All rows of a sequence, where some of a unit's bytes hold several tokens: by one worker.
void CpuAttention::StoreSequence(const Site& site, uint32_t sequence, uint32_t kv_head) {
  const std::vector<BatchSequence>& sequences = step_.batch().sequences;
  const KvHeadPlace head{site.kv.group, site.kv.slot, kv_head};
  uint32_t row = 0;
  for (uint32_t s = 0; s < sequence; ++s) row += static_cast<uint32_t>(sequences[s].tokens.size());
  if (staging_.staged()) staging_.Begin(head, sequence);
  for (size_t i = 0; i < sequences[sequence].tokens.size(); ++i, ++row) StoreKv(site, row, kv_head);
  if (staging_.staged()) staging_.End(head, sequence);
}

// A phase of its own, for batches in which pieces of attention read what other pieces would write.
// A piece is 16 rows of a few KV heads, so that workers seldom write into the same cache lines of a
// block. Two nibbles share a byte, and a K unit can only be quantized as a whole. For such types a
// piece is a KV head of a sequence.
void CpuAttention::StoreAll(const Site& site) {
  const uint32_t heads = site.shape.kv_head_count;
  if (staging_.staged() || layout_.types.v == KvType::kInt4) {
    const auto count = static_cast<uint32_t>(step_.batch().sequences.size()) * heads;
    return step_.Share(site.worker, StepPhase::kRope, count, 1, [&](uint32_t begin, uint32_t end) {
      for (uint32_t i = begin; i < end; ++i) StoreSequence(site, i / heads, i % heads);
    });
  }
  const uint32_t rows = step_.rows();
  const uint32_t dim = site.shape.head_dim;
  const uint32_t side_by_side = std::min(std::max(kStoredFloats / dim, 1u), heads);
  const uint32_t columns = (heads + side_by_side - 1) / side_by_side;
  const uint32_t count = (rows + kUnitTokens - 1) / kUnitTokens * columns;
  step_.Share(site.worker, StepPhase::kRope, count, 1, [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      const uint32_t first_row = i / columns * kUnitTokens;
      const uint32_t end_row = std::min(first_row + kUnitTokens, rows);
      const uint32_t first_head = i % columns * side_by_side;
      const uint32_t end_head = std::min(first_head + side_by_side, heads);
      for (uint32_t row = first_row; row < end_row; ++row) {
        const size_t at = size_t{row} * site.shape.kv_width() + first_head * dim;
        Fetch(k_ + at, (end_head - first_head) * dim);
        Fetch(v_ + at, (end_head - first_head) * dim);
      }
      for (uint32_t head = first_head; head < end_head; ++head) {
        for (uint32_t row = first_row; row < end_row; ++row) StoreKv(site, row, head);
      }
    }
  });
}

void CpuAttention::AttendAll(const Site& site) {
  const AttentionPlan& plan = site.tiling.plan;
  const std::vector<AttentionPiece>& pieces = plan.pieces();
  const uint32_t count = static_cast<uint32_t>(pieces.size());
  // Workers take several pieces at once, so that one's keys are prefetched during the one before.
  // Long pieces are taken one by one; a worker's next one is then likely `workers` pieces further
  // on.
  const uint32_t workers = step_.running_count();
  const bool single = plan.cuts() || !plan.one_tile_each();
  const uint32_t grain = single ? 1 : std::max(count / (workers * 4), 1u);
  step_.Share(site.worker, StepPhase::kAttention, count, grain, [&](uint32_t begin, uint32_t end) {
    for (uint32_t i = begin; i < end; ++i) {
      if (!IsNeeded(site, pieces[i])) continue;
      const uint32_t next = single ? i + workers : i + 1;
      const bool known = next < (single ? count : end);
      AttendPiece(site, pieces[i], known ? &pieces[next] : nullptr);
    }
  });
}

// A piece is needed if it stores KV, or if a later phase reads one of its rows.
bool CpuAttention::IsNeeded(const Site& site, const AttentionPiece& piece) const {
  if (!site.drops_rows || site.pieces_store) return true;
  const AttentionPlan& plan = site.tiling.plan;
  const PlannedTile& tile = plan.tiles()[piece.tile];
  const auto first = plan.batch_rows().begin() + tile.first_row;
  return std::any_of(first, first + tile.row_count,
                     [&](uint32_t row) { return step_.place(row).needs_logits; });
}

// The tile of a piece, but for its queries.
AttentionTile CpuAttention::TileOf(const Site& site, const AttentionPiece& piece) const {
  const AttentionPlan& plan = site.tiling.plan;
  const PlannedTile& planned = plan.tiles()[piece.tile];
  AttentionTile tile;
  tile.rows = plan.rows().data() + planned.first_row;
  tile.row_count = planned.row_count;
  tile.group = site.tiling.band_heads;
  tile.head_dim = site.shape.head_dim;
  tile.scale = static_cast<float>(site.shape.scale);
  tile.cap = static_cast<float>(site.shape.cap);
  tile.window = site.shape.window;
  tile.block_tokens = layout_.block_tokens;
  tile.k_offset = layout_.k_offset(site.kv.group, site.kv.slot, site.KvHeadOf(piece.kv_head));
  tile.v_offset = layout_.v_offset(site.kv.group, site.kv.slot, site.KvHeadOf(piece.kv_head));
  tile.k_type = layout_.types.k;
  tile.v_type = layout_.types.v;
  tile.latent_dim = site.shape.latent.kv_rank;
  if (site.shape.sinks) {
    tile.sinks = &site.part.vector(Attention::kSinks)[size_t{piece.kv_head} * tile.group];
  }
  return tile;
}

void CpuAttention::AttendPiece(const Site& site, const AttentionPiece& piece,
                               const AttentionPiece* after) {
  const AttentionPlan& plan = site.tiling.plan;
  const PlannedTile& planned = plan.tiles()[piece.tile];
  const uint32_t* const rows = plan.batch_rows().data() + planned.first_row;
  const WorkerBuffers& own = own_[static_cast<size_t>(site.worker)];
  const uint32_t band = piece.kv_head;
  const uint32_t kv_head = site.KvHeadOf(band);
  const float* q[kMaxAttentionRows];
  float* out[kMaxAttentionRows];
  const std::byte* own_k[kMaxAttentionRows];
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    Fetch(RowOf(q_, rows[i], site.shape.q_width()) + band * site.query_floats, site.query_floats);
  }
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    const CpuStep::RowPlace& at = step_.place(rows[i]);
    if (staging_.staged()) {
      own_k[i] = staging_.OwnUnit({site.kv.group, site.kv.slot, kv_head}, at.sequence, at.position);
    }
    // Several pieces may need these queries, so each turns a copy. In q_ the rows would also share a
    // few sets of the first-level cache.
    float* const copy = RowOf(own.q, i, site.query_floats);
    PrepareQueries(site, copy, rows[i], band);
    q[i] = copy;
    // Results that are only quantized take the place of the queries, which is in the cache.
    out[i] = site.keeps_floats() ? RowOf(attended_, rows[i], site.shape.attended_width()) +
                                       band * site.result_floats
                                 : copy;
    // The new tokens are read by the piece that has their chunk, and by no other.
    if (site.pieces_store && piece.computes(at.position / kChunkTokens)) {
      StoreKv(site, rows[i], kv_head);
    }
  }
  AttentionTile tile = TileOf(site, piece);
  tile.q = q;
  tile.own_k = own_k;
  tile.chosen = {index_.GroupsOf(rows[0]), step_.place(rows[0]).position / kUnitTokens,
                 own.gathered};
  CpuRelative::TileRows relative_rows;
  if (site.shape.is_relative()) {
    relative_.AddBiasAndSinks(site.part, rows, band * tile.group, relative_rows, tile);
  }
  AttentionTile after_tile;
  AttentionNext next;
  if (after != nullptr) {
    after_tile = TileOf(site, *after);
    next.tile = &after_tile;
    next.chunk = after->chunk == kWholeRange ? plan.tiles()[after->tile].first_chunk : after->chunk;
  }
  if (piece.chunk != kWholeRange) return AttendChunks(site, piece, tile, next);
  CountRead(site, Attend(tile, own.attend, out, next));
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    FinishResults(site, out[i], rows[i], band * tile.group, tile.group);
  }
}

// Turns the weighted sums of some heads into their share of the output product's input.
void CpuAttention::FinishResults(const Site& site, float* results, uint32_t row,
                                 uint32_t first_head, uint32_t heads) const {
  const Attention& shape = site.shape;
  const uint32_t dim = shape.value_dim();
  for (uint32_t g = 0; g < heads; ++g) {
    const std::span<float> head(RowOf(results, g, dim), dim);
    // Sums of spread values become sums of the values.
    if (SpreadsV(layout_.types.v)) SpreadHead(layout_.types.v, head);
    if (shape.gate == AttentionGate::kNone) continue;
    const uint32_t in_row = first_head + g;
    if (shape.gate == AttentionGate::kOneForEachHead) {
      float factor = 1.0f;
      SigmoidGate({&factor, 1}, {RowOf(gates_, row, shape.q_width()) + in_row, 1});
      Scale(head, factor);
      continue;
    }
    const uint32_t index = row * shape.head_count + in_row;
    const bool follows_query = shape.gate == AttentionGate::kInQueries;
    SigmoidGate(head, {RowOf(gates_, follows_query ? 2 * index + 1 : index, dim), dim});
  }
  if (!site.pieces_quantize()) return;
  QuantizeBlocks({results, size_t{heads} * dim}, row, first_head * dim / kActivationBlock,
                 Attended(site));
}

// A piece of a tile that was cut leaves a state for each chunk. Unless the team merges them, the
// worker that finishes the last chunk of the band does.
void CpuAttention::AttendChunks(const Site& site, const AttentionPiece& piece,
                                const AttentionTile& tile, const AttentionNext& next) {
  const PlannedTile& planned = site.tiling.plan.tiles()[piece.tile];
  const auto state = [&](uint32_t chunk) {
    return StateAt(site, planned.state(piece.kv_head, chunk), planned.row_count);
  };
  R8Query room[kMaxAttentionRows];
  const AttentionTile rounded = WithRoundedQueries(tile, room);
  uint32_t units = 0;
  for (uint32_t chunk = piece.chunk; chunk < piece.chunk + piece.chunks; ++chunk) {
    const bool last = chunk + 1 == piece.chunk + piece.chunks;
    units +=
        AttendChunk(rounded, chunk, state(chunk), last ? next : AttentionNext{&tile, chunk + 1});
  }
  CountRead(site, units);
  if (site.team_merges) return;
  std::atomic<uint32_t>& left = site.tiling.chunks_left[planned.first_counter + piece.kv_head];
  if (left.fetch_sub(piece.chunks, std::memory_order_acq_rel) != piece.chunks) return;
  left.store(planned.chunk_count, std::memory_order_relaxed);  // For the next layer.
  for (uint32_t row = 0; row < planned.row_count; ++row) {
    MergeHeads(site, {piece.tile, row}, piece.kv_head, Slice{}.Of(tile.group));
  }
}

// A unit is one row of a band, or a slice of its heads if the team has workers to spare.
void CpuAttention::MergeAll(const Site& site) {
  const Tiling& tiling = site.tiling;
  const std::vector<AttentionPlan::CutRow>& rows = tiling.plan.cut_rows();
  const uint32_t bands = static_cast<uint32_t>(rows.size()) * tiling.band_count;
  const uint32_t max_slices =
      site.shape.value_dim() % kActivationBlock == 0 ? tiling.band_heads : 1;
  const uint32_t slices = std::clamp(step_.running_count() / bands, 1u, max_slices);
  step_.ShareRows(
      site.worker, StepPhase::kCollect, bands * slices, [&](uint32_t begin, uint32_t end) {
        for (uint32_t i = begin; i < end; ++i) {
          MergeHeads(site, rows[i / slices / tiling.band_count], i / slices % tiling.band_count,
                     Slice{i % slices, i % slices + 1, slices}.Of(tiling.band_heads));
        }
      });
}

// Merges the states of all chunks from left to right, as Attend does.
void CpuAttention::MergeHeads(const Site& site, AttentionPlan::CutRow cut, uint32_t band,
                              Slice heads) {
  const AttentionPlan& plan = site.tiling.plan;
  const PlannedTile& planned = plan.tiles()[cut.tile];
  const uint32_t row = plan.batch_rows()[planned.first_row + cut.row];
  if (site.drops_rows && !step_.place(row).needs_logits) return;
  const uint32_t dim = site.shape.value_dim();
  const auto state = [&](uint32_t c) {
    const AttentionState all =
        StateAt(site, planned.state(band, planned.first_chunk + c), planned.row_count);
    const uint32_t at = cut.row * site.tiling.band_heads + heads.begin;
    return AttentionState{RowOf(all.o, at, dim), all.max + at, all.sum + at};
  };
  // The numbers of other workers' heads lie in the same cache lines, so the totals are copies.
  float max[kMaxAttentionRows];
  float sum[kMaxAttentionRows];
  std::copy_n(state(0).max, heads.size(), max);
  std::copy_n(state(0).sum, heads.size(), sum);
  const AttentionState total = {state(0).o, max, sum};
  for (uint32_t c = 1; c < planned.chunk_count; ++c)
    MergeAttention(heads.size(), dim, state(c), total);
  AttentionTile tile = TileOf(site, {cut.tile, band, kWholeRange, 0, 0});
  tile.row_count = 1;
  tile.group = heads.size();
  if (tile.sinks != nullptr) tile.sinks += heads.begin;
  const uint32_t first_head = band * site.tiling.band_heads + heads.begin;
  float* const out = RowOf(attended_, row * site.shape.head_count + first_head, dim);
  if (site.shape.is_relative()) tile.sinks = relative_.SinksOf(site.shape, row) + first_head;
  FinishAttention(tile, total, &out);
  FinishResults(site, out, row, first_head, heads.size());
}

AttentionState CpuAttention::StateAt(const Site& site, uint32_t slot, uint32_t rows) const {
  float* const o = RowOf(partial_results_, slot, site.tiling.state_floats);
  float* const max = RowOf(o, rows, site.result_floats);
  return {o, max, max + rows * site.tiling.band_heads};
}

// Half of the units are keys and half are values. A staged K unit counts like the others.
void CpuAttention::CountRead(const Site& site, uint32_t units) {
  const size_t pair = layout_.k_unit_bytes(site.kv.group) + layout_.v_unit_bytes(site.kv.group);
  step_.moved(site.worker).kv_read += units * (pair / 2);
}

}  // namespace kvasir
