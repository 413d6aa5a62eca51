#include "model/gpu/attention.h"

#include <algorithm>
#include <numeric>

#include "base/check.h"

namespace kvasir {
namespace {

using gpu::DivideUp;

// Beside one for each row. So 16 rows at the end of 128k tokens can be shared out chunk by chunk.
constexpr uint32_t kMaxFurtherStates = 8192;
// With fewer queries, most of a block for kManyRows would be idle.
constexpr uint32_t kManyQueries = 16;
// Up to so many rows, the smallest blocks collect the results soonest.
constexpr uint32_t kFewCollectedRows = 32;

size_t IndexOf(AttendedRows which) { return static_cast<size_t>(which); }

AttentionPieces::Options PieceOptions(const Attention& shape, const AttentionKernels& kernels,
                                      const KvLayout& layout, const GpuStep& step) {
  const uint32_t rows = step.limits().max_rows, context = step.config().context_length;
  const uint64_t chunks =
      DivideUp(shape.window == 0 ? context : shape.window + kChunkTokens, kChunkTokens);
  const auto& [few, many] = kernels.attend;
  return {.window = shape.window,
          .block_tokens = layout.block_tokens,
          .max_rows = rows,
          .max_states =
              static_cast<uint32_t>(std::min<uint64_t>(rows * chunks, rows + kMaxFurtherStates)),
          .many_rows = std::max(DivideUp(kManyQueries, shape.group()), 2u),
          .tile_rows = {few.tile_rows, many.tile_rows},
          .shares = {few.shares, many.shares}};
}

}  // namespace

GpuAttention::GpuAttention(const GpuKvMemory& kv, GpuStep& step)
    : kv_(kv),
      step_(step),
      positions_(step.config()),
      shape_of_layer_(step.config().layer_count()) {
  for (uint32_t layer = 0; layer < step.config().layer_count(); ++layer) {
    const Attention* const attention = step.config().layers[layer].Find<Attention>();
    if (attention == nullptr) continue;
    shape_of_layer_[layer] = FindOrAddShape(*attention, kv.layout().PlaceOf(layer).group);
    last_layer_ = layer;
  }
  order_.reserve(step.limits().max_sequences);
  runs_.reserve(step.limits().max_sequences);
  ordered_runs_.reserve(step.limits().max_sequences);
}

uint32_t GpuAttention::FindOrAddShape(const Attention& attention, uint32_t kv_group) {
  for (uint32_t i = 0; i < shapes_.size(); ++i) {
    const Attention& other = shapes_[i].attention;
    if (shapes_[i].kv_group == kv_group && other.window == attention.window &&
        other.head_count == attention.head_count && other.cap == attention.cap) {
      return i;
    }
  }
  const AttentionKernels kernels(attention, kv_.layout().types, step_.device());
  shapes_.push_back({attention,
                     kv_group,
                     kernels,
                     AttentionPieces(PieceOptions(attention, kernels, kv_.layout(), step_)),
                     {}});
  GpuStepInput& input = step_.input();
  const AttentionPieces& pieces = shapes_.back().pieces;
  const uint32_t rows = step_.limits().max_rows;
  for (PlacedPlan& plan : shapes_.back().plans) {
    plan.lists = input.Reserve<PlanLists>(1);
    input.ReserveForLists<gpu::TileMember>(pieces.most_members());
    input.ReserveForLists<gpu::InputList>(rows);
    for (const TileKind kind : kTileKinds)
      input.ReserveForLists<gpu::AttendPiece>(pieces.MostPieces(kind, rows));
  }
  return static_cast<uint32_t>(shapes_.size()) - 1;
}

void GpuAttention::LayOut(ScratchLayout& layout) {
  size_t query_bytes = 0, heads = 0, floats = 0;
  for (const Shape& shape : shapes_) {
    const Attention& own = shape.attention;
    const size_t states = shape.pieces.options().max_states;
    // A rounded query of few channels is larger than its floats.
    query_bytes = std::max(query_bytes, own.head_count * (own.head_dim * sizeof(float) + 16));
    heads = std::max(heads, states * own.head_count);
    floats = std::max(floats, states * own.q_width());
  }
  queries_ = layout.Take<uint8_t>(step_.limits().max_rows * query_bytes);
  states_ = {layout.Take<float>(floats), layout.Take<gpu::Softmax>(heads)};
}

size_t GpuAttention::TableBytes(uint32_t positions) const {
  return size_t{positions} * positions_.record_floats() * sizeof(float);
}

Status GpuAttention::Allocate(uint32_t positions) {
  constexpr uint32_t kAtOnce = 4096;
  gpu::Device& device = step_.device();
  KV_ASSIGN_OR_RETURN(position_table_, device.Allocate(TableBytes(positions)));
  position_count_ = positions;
  const size_t floats = positions_.record_floats();
  std::vector<float> records(kAtOnce * floats);
  for (uint32_t first = 0; first < positions && floats > 0; first += kAtOnce) {
    const uint32_t count = std::min(kAtOnce, positions - first);
    for (uint32_t i = 0; i < count; ++i) positions_.Fill(first + i, &records[i * floats]);
    device.Copy(position_table_.data() + TableBytes(first), records.data(), TableBytes(count));
    device.Synchronize();
  }
  return OkStatus();
}

void GpuAttention::Plan(const Batch& batch, std::span<const gpu::StepRow> rows) {
  OrderByPrefix(batch, order_);
  for (Shape& shape : shapes_) PlanRows(AttendedRows::kAll, batch, rows, shape);
  PlanRows(AttendedRows::kWithLogits, batch, rows, shapes_[shape_of_layer_[last_layer_]]);
}

void GpuAttention::PlanRows(AttendedRows which, const Batch& batch,
                            std::span<const gpu::StepRow> rows, Shape& shape) {
  runs_.clear();
  uint32_t row = 0, result = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    const auto size = static_cast<uint32_t>(sequence.tokens.size());
    KV_CHECK_LE(sequence.start + size, position_count_);
    const uint32_t skipped = which == AttendedRows::kAll ? 0 : sequence.logits_begin;
    runs_.push_back({row + skipped, result, sequence.start + skipped, size - skipped,
                     rows[row].tables[shape.kv_group], sequence.kv.blocks[shape.kv_group]});
    row += size;
    result += size - skipped;
  }
  ordered_runs_.clear();
  for (const uint32_t index : order_) {
    if (runs_[index].count > 0) ordered_runs_.push_back(runs_[index]);
  }
  GpuStepInput& input = step_.input();
  shape.pieces.Cut(ordered_runs_, input.used_words());
  input.Append(shape.pieces.members());
  PlacedPlan& plan = shape.plans[IndexOf(which)];
  PlanLists& lists = *input.host(plan.lists);
  lists.states = input.Append(shape.pieces.states());
  plan.read_units = 0;
  for (const TileKind kind : kTileKinds) {
    lists.pieces[kind] = input.Append(shape.pieces.pieces(kind));
    const uint32_t bands = shape.kernels.attend[kind].blocks / shape.attention.kv_head_count;
    for (const gpu::AttendPiece& piece : shape.pieces.pieces(kind)) {
      plan.read_units +=
          uint64_t{bands} * (DivideUp(piece.end, kUnitTokens) - piece.begin / kUnitTokens);
    }
  }
}

bool GpuAttention::HasManyRows(AttendedRows which) const {
  const auto has_many = [&](const Shape& shape) {
    return step_.input().host(shape.plans[IndexOf(which)].lists)->pieces[kManyRows].count > 0;
  };
  if (which == AttendedRows::kWithLogits) return has_many(shapes_[shape_of_layer_[last_layer_]]);
  return std::ranges::any_of(shapes_, has_many);
}

bool GpuAttention::CanHaveManyRows(uint32_t rows) const {
  return std::ranges::any_of(
      shapes_, [&](const Shape& shape) { return shape.pieces.MostPieces(kManyRows, rows) > 0; });
}

gpu::AttentionSite GpuAttention::SiteOf(const Attention& shape, uint32_t layer) const {
  return {step_.input().device_words(),
          step_.input().device_rows(),
          kv_.KvOf(layer),
          queries_,
          shape.head_count,
          shape.kv_head_count,
          shape.head_dim};
}

void GpuAttention::LaunchHeads(uint32_t rows, const Attention& shape, const BoundPart& part) const {
  const auto vector = [&](uint32_t role) { return step_.weights().vector(part.vector(role)); };
  const auto* const table = reinterpret_cast<const float*>(position_table_.data());
  const PositionTable::Place numbers = positions_.place(part.layer);
  const gpu::PrepareHeadsParams params = {
      .site = SiteOf(shape, part.layer),
      .qkv = step_.projected(),
      .biases = {vector(Attention::kQBias), vector(Attention::kKBias), vector(Attention::kVBias)},
      .norms = {vector(Attention::kQNorm), vector(Attention::kKNorm)},
      .angles = table + numbers.angles,
      .factors = shape.query_growth.rate != 0.0 ? table + numbers.query_factor : nullptr,
      .position_floats = positions_.record_floats(),
      .rope_dim = shape.rope.dim,
      .pairing = shape.rope.pairing,
      .epsilon = step_.config().norm_eps};
  const AttentionKernels& kernels = shapes_[shape_of_layer_[part.layer]].kernels;
  const uint32_t blocks = DivideUp(shape.head_count + 2 * shape.kv_head_count, gpu::kRowWarps);
  step_.device().Launch(kernels.prepare, {rows, blocks, gpu::kRowWarps, gpu::kRoomsBytes}, params);
  if (!kv_.layout().staged()) return;
  step_.device().Launch(
      kernels.quantize,
      {kv_.MostCompleteUnits(rows), shape.kv_head_count, DivideUp(shape.head_dim, 64), 0},
      {params.site, kv_.complete_units()});
}

void GpuAttention::LaunchResult(AttendedRows which, uint32_t rows, bool has_many_rows,
                                const Attention& shape, const BoundPart& part) const {
  const Shape& own = shapes_[shape_of_layer_[part.layer]];
  const PlanLists* const lists = step_.input().device(own.plans[IndexOf(which)].lists);
  const gpu::AttentionSite site = SiteOf(shape, part.layer);
  for (const TileKind kind : kTileKinds) {
    const AttentionKernels::Attend& attend = own.kernels.attend[kind];
    // Only rows of short runs are in small tiles.
    const uint32_t most_few = step_.limits().max_sequences * (own.pieces.options().many_rows - 1);
    const uint32_t pieces =
        own.pieces.MostPieces(kind, kind == kFewRows ? std::min(rows, most_few) : rows);
    if (pieces == 0 || (kind == kManyRows && !has_many_rows)) continue;
    step_.device().Launch(attend.kernel,
                          {pieces * attend.blocks, 1, attend.warps, attend.shared_bytes},
                          {site, &lists->pieces[kind], states_, attend.band_heads, shape.window,
                           static_cast<float>(shape.scale), static_cast<float>(shape.cap)});
  }
  const GpuWeights::Stack& output = step_.weights().stack(part.matrix(Attention::kOutput));
  uint32_t heads = gpu::kSpanColumns / std::gcd(gpu::kSpanColumns, shape.head_dim);
  if (rows > kFewCollectedRows) heads = std::max(heads, gpu::kRowWarps);
  const gpu::CollectParams collect = {site.input,     &lists->states,
                                      states_,        step_.ActivationsFor(output, rows),
                                      shape.head_dim, std::min(heads, shape.head_count),
                                      site.kv.v_type};
  step_.device().Launch(
      own.kernels.collect,
      {rows, DivideUp(shape.head_count, heads), collect.warps(), collect.shared_bytes()}, collect);
  step_.MultiplyResult(output, collect.to);
}

void GpuAttention::Count(const Batch& batch, StepCounters& counters) const {
  const KvLayout& layout = kv_.layout();
  const uint64_t rows = batch.row_count();
  for (uint32_t g = 0; g < layout.group_count(); ++g) {
    const KvGroup& group = layout.groups[g];
    const uint64_t layer_bytes = group.kv_heads * (layout.k_unit_bytes(g) + layout.v_unit_bytes(g));
    counters.kv_written_bytes += rows * group.layers.size() * layer_bytes / kUnitTokens;
    for (const uint32_t layer : group.layers) {
      const AttendedRows which =
          layer == last_layer_ ? AttendedRows::kWithLogits : AttendedRows::kAll;
      counters.kv_read_bytes +=
          shapes_[shape_of_layer_[layer]].plans[IndexOf(which)].read_units * layer_bytes;
    }
  }
}

}  // namespace kvasir
