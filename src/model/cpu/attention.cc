#include "model/cpu/attention.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "kernels/attention/head_spread.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

uint32_t WholeCacheLines(uint32_t floats) { return (floats + 15) / 16 * 16; }

// The part of `bias` that belongs to `head`; empty where the model has none.
std::span<const float> HeadBias(std::span<const float> bias, uint32_t head, uint32_t head_dim) {
  return bias.empty() ? bias : bias.subspan(size_t{head} * head_dim, head_dim);
}

// Sums of spread values become sums of the values.
void SpreadSums(const AttentionTile& tile, float* const* out) {
  for (uint32_t head = 0; head < tile.row_count * tile.group; ++head) {
    SpreadHead({out[head / tile.group] + head % tile.group * tile.head_dim, tile.head_dim});
  }
}

}  // namespace

CpuAttention::CpuAttention(const ModelConfig& config, const KvMemory& kv, CpuStep& step,
                           CpuStream& stream)
    : config_(config),
      kv_(kv),
      layout_(kv.layout()),
      step_(step),
      stream_(stream),
      positions_(config),
      record_stride_(WholeCacheLines(positions_.record_floats())),
      max_blocks_(layout_.BlocksFor(config.context_length)),
      staging_(kv, step.limits()),
      places_(config.layer_count()),
      own_(step.worker_count()) {
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    const Attention* shape = config.layers[i].Find<Attention>();
    if (shape == nullptr) continue;
    places_[i].kv = layout_.PlaceOf(i);
    places_[i].tiling = FindOrAddTiling(*shape, places_[i].kv.group);
  }
  order_.reserve(step.limits().max_sequences);
}

uint32_t CpuAttention::FindOrAddTiling(const Attention& shape, uint32_t kv_group) {
  for (uint32_t i = 0; i < tilings_.size(); ++i) {
    if (tilings_[i].kv_group == kv_group && tilings_[i].query_group == shape.group()) return i;
  }
  AttentionPlan plan({.kv_heads = shape.kv_head_count,
                      .group = shape.group(),
                      .window = layout_.groups[kv_group].window,
                      .worker_count = step_.worker_count(),
                      .max_rows = step_.limits().max_rows,
                      .context_length = config_.context_length,
                      .block_tokens = layout_.block_tokens,
                      .kv_group = kv_group});
  std::vector<std::atomic<uint32_t>> chunks_left(plan.max_states());
  tilings_.push_back({kv_group, shape.group(),
                      WholeCacheLines(shape.group() * (shape.head_dim + 2)), std::move(plan),
                      std::move(chunks_left)});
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
  attended_ = scratch.Take<float>(rows * q_width);
  attended_q_ = scratch.Take<std::byte>(ActivationBytes(limits.max_rows, q_width));
  records_ = scratch.Take<float>(rows * record_stride_);
  staging_.set_scratch(scratch.Take<std::byte>(staging_.scratch_bytes()));
  size_t state_floats = 0;
  for (const Tiling& tiling : tilings_) {
    state_floats = std::max(state_floats, size_t{tiling.plan.max_states()} * tiling.state_floats);
  }
  states_ = scratch.Take<float>(state_floats);
  block_addresses_ =
      scratch.Take<const std::byte*>(layout_.groups.size() * limits.max_sequences * max_blocks_);
}

void CpuAttention::LayOutWorker(int worker, ScratchLayout& scratch) {
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.q = scratch.Take<float>(size_t{kMaxAttentionRows} *
                              config_.Largest<Attention>(&Attention::head_dim));
  own.attend = scratch.Take<float>(config_.Largest<Attention>([](const Attention& shape) {
    return AttendScratchFloats(kMaxAttentionRows / shape.group(), shape.group(), shape.head_dim);
  }));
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
  for (Tiling& tiling : tilings_) {
    tiling.plan.Build(batch, order_, {BlockAddresses(tiling.kv_group, 0), max_blocks_});
    for (const PlannedTile& tile : tiling.plan.tiles()) {
      if (!tile.is_cut()) continue;
      for (uint32_t head = 0; head < layout_.groups[tiling.kv_group].kv_heads; ++head) {
        tiling.chunks_left[tile.first_counter + head].store(tile.chunk_count,
                                                            std::memory_order_relaxed);
      }
    }
  }
}

void CpuAttention::PrepareRow(uint32_t row) {
  positions_.Fill(step_.place(row).position, RowOf(records_, row, record_stride_));
}

void CpuAttention::Run(int worker, const Attention& shape, const BoundPart& part,
                       const Activations& input) {
  const LayerPlace& place = places_[part.layer];
  Tiling& tiling = tilings_[place.tiling];
  const Site site = {.worker = worker,
                     .shape = shape,
                     .part = part,
                     .kv = place.kv,
                     .numbers = positions_.place(part.layer),
                     .tiling = tiling,
                     .head_floats = tiling.query_group * shape.head_dim,
                     .drops_rows = step_.drops_rows() && part.keeps_last,
                     .pieces_store = tiling.plan.one_tile_each() && !staging_.crosses()};
  const CpuStep::Product qkv[] = {{&part.matrix(Attention::kQ), q_, shape.q_width()},
                                  {&part.matrix(Attention::kK), k_, shape.kv_width()},
                                  {&part.matrix(Attention::kV), v_, shape.kv_width()}};
  step_.Multiply(worker, StepPhase::kQkv, input, qkv);
  if (!site.pieces_store) RotateAndStore(site);
  AttendAll(site);
  if (site.drops_rows) {
    if (step_.logits_rows() == 0) return;
    if (worker == 0) KeepLogitsRows(site);
    step_.EndPhase(worker, StepPhase::kCollect);
  } else if (site.head_floats % kActivationBlock != 0) {
    // A KV head's output ends inside a block of 32: quantize when all of them are there.
    step_.Share(worker, StepPhase::kCollect, input.rows, 1, [&](uint32_t begin, uint32_t end) {
      for (uint32_t row = begin; row < end; ++row) QuantizeAttendedRow(site, row);
    });
  }
  stream_.AddProduct(worker, StepPhase::kOutput, part.matrix(Attention::kOutput), Attended(site));
}

void CpuAttention::KeepLogitsRows(const Site& site) {
  stream_.MoveLogitsRows();
  step_.MoveLogitsRows(attended_, site.shape.q_width());
  step_.KeepLogitsRows();
  for (uint32_t row = 0; row < step_.rows(); ++row) QuantizeAttendedRow(site, row);
}

void CpuAttention::QuantizeAttendedRow(const Site& site, uint32_t row) {
  const uint32_t width = site.shape.q_width();
  QuantizeRow({RowOf(attended_, row, width), width}, row, Attended(site));
}

// Applies bias, norm and RoPE to one head of batch row `row`, in place.
void CpuAttention::PrepareHead(const Site& site, std::span<float> head, std::span<const float> bias,
                               std::span<const float> norm, uint32_t row) const {
  if (!bias.empty()) Add(head, bias);
  if (!norm.empty()) RmsNorm(head, norm, config_.norm_eps, head);
  if (const RopeConfig& rope = site.shape.rope; rope.dim != 0) {
    const uint32_t half = rope.dim / 2;
    const float* const cosine = RowOf(records_, row, record_stride_) + site.numbers.angles;
    Rope(head.first(rope.dim), {cosine, half}, {cosine + half, half}, rope.pairing);
  }
}

// The query heads of one KV head. They are spread if keys of the stored type are.
void CpuAttention::PrepareQueries(const Site& site, float* queries, uint32_t row,
                                  uint32_t kv_head) const {
  const uint32_t dim = site.shape.head_dim;
  const uint32_t group = site.tiling.query_group;
  for (uint32_t g = 0; g < group; ++g) {
    const std::span<float> head(RowOf(queries, g, dim), dim);
    PrepareHead(site, head, HeadBias(site.part.vector(Attention::kQBias), kv_head * group + g, dim),
                site.part.vector(Attention::kQNorm), row);
    if (site.shape.query_growth.rate != 0.0) {
      Scale(head, RowOf(records_, row, record_stride_)[site.numbers.query_factor]);
    }
    if (SpreadsK(layout_.types.k)) SpreadHead(head);
  }
}

// K (after RoPE) and V of one head of batch row `row` to their units. Keys of a staged type are
// kept as f16 until their unit is complete.
void CpuAttention::StoreKv(const Site& site, uint32_t row, uint32_t kv_head) {
  const uint32_t dim = site.shape.head_dim;
  const auto [group, slot] = site.kv;
  const std::span<float> k(RowOf(k_, row, site.shape.kv_width()) + kv_head * dim, dim);
  PrepareHead(site, k, HeadBias(site.part.vector(Attention::kKBias), kv_head, dim),
              site.part.vector(Attention::kKNorm), row);
  if (SpreadsK(layout_.types.k)) SpreadHead(k);
  const std::span<float> v(RowOf(v_, row, site.shape.kv_width()) + kv_head * dim, dim);
  if (site.shape.qkv_bias) Add(v, HeadBias(site.part.vector(Attention::kVBias), kv_head, dim));
  if (SpreadsV(layout_.types.v)) SpreadHead(v);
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
  WriteV(layout_.types.v, v, block + layout_.v_offset(group, slot, kv_head) + unit * v_bytes,
         token);
  step_.moved(site.worker).kv_written += (k_bytes + v_bytes) / kUnitTokens;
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
// Units are a KV head of 16 rows, so that workers seldom write into the same cache lines of a
// block. Two nibbles share a byte, and a K unit can only be quantized as a whole. For such types KV
// is stored in units of a KV head and a sequence, which come first.
void CpuAttention::RotateAndStore(const Site& site) {
  const uint32_t heads = site.shape.kv_head_count;
  const uint32_t rows = step_.rows();
  const uint32_t row_groups = (rows + kUnitTokens - 1) / kUnitTokens;
  const bool by_sequence = staging_.staged() || layout_.types.v == KvType::kInt4;
  const uint32_t store_units =
      by_sequence ? static_cast<uint32_t>(step_.batch().sequences.size()) * heads : 0;
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t unit = begin; unit < end; ++unit) {
      const uint32_t kv_head = unit % heads;
      if (unit < store_units) {
        StoreSequence(site, unit / heads, kv_head);
        continue;
      }
      const uint32_t first = (unit - store_units) / heads * kUnitTokens;
      for (uint32_t row = first; row < std::min(first + kUnitTokens, rows); ++row) {
        float* const queries = RowOf(q_, row, site.shape.q_width()) + kv_head * site.head_floats;
        PrepareQueries(site, queries, row, kv_head);
        if (!by_sequence) StoreKv(site, row, kv_head);
      }
    }
  };
  step_.Share(site.worker, StepPhase::kRope, store_units + row_groups * heads, 1, body);
}

void CpuAttention::AttendAll(const Site& site) {
  const AttentionPlan& plan = site.tiling.plan;
  const std::vector<AttentionPiece>& pieces = plan.pieces();
  const uint32_t count = static_cast<uint32_t>(pieces.size());
  // Workers claim several pieces at once, so that one's keys are prefetched during the one before.
  // Long pieces are claimed one by one; a worker's next one is then likely `workers` pieces further
  // on.
  const uint32_t workers = step_.worker_count();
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
  tile.group = site.tiling.query_group;
  tile.head_dim = site.shape.head_dim;
  tile.scale = static_cast<float>(site.shape.scale);
  tile.cap = static_cast<float>(site.shape.cap);
  tile.window = site.shape.window;
  tile.block_tokens = layout_.block_tokens;
  tile.k_offset = layout_.k_offset(site.kv.group, site.kv.slot, piece.kv_head);
  tile.v_offset = layout_.v_offset(site.kv.group, site.kv.slot, piece.kv_head);
  tile.k_type = layout_.types.k;
  tile.v_type = layout_.types.v;
  return tile;
}

void CpuAttention::AttendPiece(const Site& site, const AttentionPiece& piece,
                               const AttentionPiece* after) {
  const AttentionPlan& plan = site.tiling.plan;
  const PlannedTile& planned = plan.tiles()[piece.tile];
  const uint32_t* const rows = plan.batch_rows().data() + planned.first_row;
  const WorkerBuffers& own = own_[static_cast<size_t>(site.worker)];
  const uint32_t first_float = piece.kv_head * site.head_floats;
  const float* q[kMaxAttentionRows];
  float* out[kMaxAttentionRows];
  const std::byte* own_k[kMaxAttentionRows];
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    const CpuStep::RowPlace& at = step_.place(rows[i]);
    q[i] = RowOf(q_, rows[i], site.shape.q_width()) + first_float;
    out[i] = RowOf(attended_, rows[i], site.shape.q_width()) + first_float;
    if (staging_.staged()) {
      own_k[i] =
          staging_.OwnUnit({site.kv.group, site.kv.slot, piece.kv_head}, at.sequence, at.position);
    }
    if (!site.pieces_store) continue;
    // Several pieces may need these queries, so each turns a copy.
    float* const copy = RowOf(own.q, i, site.head_floats);
    std::memcpy(copy, q[i], site.head_floats * sizeof(float));
    PrepareQueries(site, copy, rows[i], piece.kv_head);
    q[i] = copy;
    // The new tokens are read by the piece that has their chunk, and by no other.
    if (piece.computes(at.position / kChunkTokens)) StoreKv(site, rows[i], piece.kv_head);
  }
  AttentionTile tile = TileOf(site, piece);
  tile.q = q;
  tile.own_k = own_k;
  AttentionTile after_tile;
  AttentionNext next;
  if (after != nullptr) {
    after_tile = TileOf(site, *after);
    next.tile = &after_tile;
    next.chunk = after->chunk == kWholeRange ? plan.tiles()[after->tile].first_chunk : after->chunk;
  }
  if (piece.chunk == kWholeRange) {
    CountRead(site, Attend(tile, own.attend, out, next));
  } else if (!AttendChunks(site, piece, tile, next, out)) {
    return;
  }
  if (SpreadsV(tile.v_type)) SpreadSums(tile, out);
  if (site.head_floats % kActivationBlock != 0) return;
  for (uint32_t i = 0; i < planned.row_count; ++i) {
    QuantizeBlocks({out[i], site.head_floats}, rows[i], first_float / kActivationBlock,
                   Attended(site));
  }
}

// A piece of a tile that was cut. The worker that finishes the last chunk of the KV head merges them
// all from left to right, writes `out` and returns true.
bool CpuAttention::AttendChunks(const Site& site, const AttentionPiece& piece,
                                const AttentionTile& tile, const AttentionNext& next,
                                float* const* out) {
  const PlannedTile& planned = site.tiling.plan.tiles()[piece.tile];
  const auto state = [&](uint32_t chunk) {
    return StateAt(site, planned.state(piece.kv_head, chunk), planned.row_count);
  };
  uint32_t units = 0;
  for (uint32_t chunk = piece.chunk; chunk < piece.chunk + piece.chunks; ++chunk) {
    const bool last = chunk + 1 == piece.chunk + piece.chunks;
    units += AttendChunk(tile, chunk, state(chunk), last ? next : AttentionNext{&tile, chunk + 1});
  }
  CountRead(site, units);
  std::atomic<uint32_t>& left = site.tiling.chunks_left[planned.first_counter + piece.kv_head];
  if (left.fetch_sub(piece.chunks, std::memory_order_acq_rel) != piece.chunks) return false;
  left.store(planned.chunk_count, std::memory_order_relaxed);  // For the next layer.
  const AttentionState total = state(planned.first_chunk);
  for (uint32_t c = 1; c < planned.chunk_count; ++c) {
    MergeAttention(tile.row_count * tile.group, tile.head_dim, state(planned.first_chunk + c),
                   total);
  }
  FinishAttention(tile, total, out);
  return true;
}

AttentionState CpuAttention::StateAt(const Site& site, uint32_t slot, uint32_t rows) const {
  float* const o = RowOf(states_, slot, site.tiling.state_floats);
  float* const max = RowOf(o, rows, site.head_floats);
  return {o, max, max + rows * site.tiling.query_group};
}

// Half of the units are keys and half are values. A staged K unit counts like the others.
void CpuAttention::CountRead(const Site& site, uint32_t units) {
  const size_t pair = layout_.k_unit_bytes(site.kv.group) + layout_.v_unit_bytes(site.kv.group);
  step_.moved(site.worker).kv_read += units * (pair / 2);
}

}  // namespace kvasir
