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

size_t IndexOf(StepRowSet which) { return static_cast<size_t>(which); }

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

GpuAttention::GpuAttention(std::span<const BoundPart> parts, const GpuKvTables& kv, GpuStep& step)
    : kv_(kv),
      step_(step),
      positions_(step.config()),
      shape_of_layer_(step.config().layer_count()) {
  bool is_in_tail = false;
  for (const BoundPart& part : parts) {
    is_in_tail = is_in_tail || part.keeps_last;
    const auto* const attention = std::get_if<Attention>(&part.part.operation);
    if (attention == nullptr) continue;
    if (attention->qk_norm_across_heads) step.Require<NormalizeInPlace>();
    const uint32_t shape = FindOrAddShape(
        *attention, kv.layout().PlaceOf(attention->kv_layer.value_or(part.layer)).group);
    shape_of_layer_[part.layer] = shape;
    if (!is_in_tail) continue;
    shapes_[shape].is_in_tail = true;
    first_tail_layer_ = std::min(first_tail_layer_, part.layer);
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
                     false,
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
  for (Shape& shape : shapes_) {
    PlanRows(StepRowSet::kAll, batch, rows, shape);
    if (shape.is_in_tail) PlanRows(StepRowSet::kWithLogits, batch, rows, shape);
  }
}

void GpuAttention::PlanRows(StepRowSet which, const Batch& batch,
                            std::span<const gpu::StepRow> rows, Shape& shape) {
  runs_.clear();
  const bool sees_whole_images = step_.config().images.SeesWhole(shape.attention.window);
  uint32_t row = 0, result = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    const auto size = static_cast<uint32_t>(sequence.tokens.size());
    KV_CHECK_LE(sequence.start + size + sequence.angle_offset, position_count_);
    const uint32_t skipped = which == StepRowSet::kAll ? 0 : sequence.logits_begin;
    runs_.push_back({row + skipped, result, sequence.start + skipped, size - skipped,
                     rows[row].table, sequence.kv.blocks[shape.kv_group],
                     sees_whole_images ? sequence.images : sequence.images.first(0)});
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

bool GpuAttention::HasManyRows(StepRowSet which) const {
  return std::ranges::any_of(shapes_, [&](const Shape& shape) {
    const bool is_planned = which == StepRowSet::kAll || shape.is_in_tail;
    return is_planned &&
           step_.input().host(shape.plans[IndexOf(which)].lists)->pieces[kManyRows].count > 0;
  });
}

bool GpuAttention::CanHaveManyRows(uint32_t rows) const {
  return std::ranges::any_of(
      shapes_, [&](const Shape& shape) { return shape.pieces.MostPieces(kManyRows, rows) > 0; });
}

gpu::AttentionSite GpuAttention::SiteOf(const Attention& shape, uint32_t layer) const {
  return {step_.input().device_words(),
          step_.input().device_rows(),
          kv_.KvOf(shape.kv_layer.value_or(layer)),
          queries_,
          shape.head_count,
          shape.kv_head_count,
          shape.head_dim};
}

void GpuAttention::LaunchHeads(GpuStream& stream, const Attention& shape,
                               const BoundPart& part) const {
  const auto vector = [&](uint32_t role) { return step_.weights().vector(part.vector(role)); };
  const auto head_norm = [&](uint32_t role) {
    return shape.qk_norm_across_heads ? nullptr : vector(role);
  };
  const uint32_t stride = step_.Project(stream, part, Attention::kQ).outputs;
  const uint32_t k_column = part.matrix(Attention::kQ).rows,
                 kept_heads = shape.kv_layer.has_value() ? 0 : shape.kv_head_count;
  const ModelConfig& config = step_.config();
  for (const auto& [role, column] :
       {std::pair(Attention::kQNorm, 0U), {Attention::kKNorm, k_column}}) {
    const auto width = static_cast<uint32_t>(part.vector(role).size());
    if (!shape.qk_norm_across_heads || width == 0) continue;
    step_.ForRows(stream, NormalizeInPlace{step_.projected() + column, stride, width, vector(role),
                                           config.norm_eps});
  }
  const auto* const table = reinterpret_cast<const float*>(position_table_.data());
  const PositionTable::Place numbers = positions_.place(part.layer);
  const gpu::PrepareHeadsParams params = {
      .site = SiteOf(shape, part.layer),
      .sources = step_.sources(stream.which),
      .products = step_.projected(),
      .stride = stride,
      .query_stride = k_column / shape.head_count,
      .k_column = k_column,
      .v_column = shape.v_from_k ? k_column : k_column + shape.kv_width(),
      .kept_heads = kept_heads,
      .normalizes_values = shape.v_norm,
      .biases = {vector(Attention::kQBias), vector(Attention::kKBias), vector(Attention::kVBias)},
      .norms = {head_norm(Attention::kQNorm), head_norm(Attention::kKNorm)},
      .angles = table + numbers.angles,
      .factors = shape.query_growth.rate != 0.0 ? table + numbers.query_factor : nullptr,
      .position_floats = positions_.record_floats(),
      .rope_dim = shape.rope.dim,
      .pairing = shape.rope.pairing,
      .line_pairs = config.images.line_pairs,
      .column_pairs = config.images.column_pairs,
      .epsilon = config.norm_eps};
  const AttentionKernels& kernels = shapes_[shape_of_layer_[part.layer]].kernels;
  const uint32_t blocks = DivideUp(shape.head_count + 2 * kept_heads, gpu::kRowWarps);
  const uint32_t shared_bytes =
      gpu::kRowWarps * gpu::HeadRoomFloats(shape.head_dim) * sizeof(float);
  step_.device().Launch(kernels.prepare, {stream.rows, blocks, gpu::kRowWarps, shared_bytes},
                        params);
  if (!kv_.layout().staged() || kept_heads == 0) return;
  step_.device().Launch(
      kernels.quantize,
      {kv_.MostCompleteUnits(stream.rows), kept_heads, DivideUp(shape.head_dim, 64), 0},
      {params.site, kv_.complete_units()});
}

gpu::CollectParams::Gates GpuAttention::GatesOf(const GpuStream& stream, const Attention& shape,
                                                const BoundPart& part) const {
  if (shape.gate == AttentionGate::kNone) return {};
  const uint32_t stride = step_.weights().stack(part.matrix(Attention::kQ)).outputs;
  const uint32_t* const sources = stream.gathers_x ? step_.sources(stream.which) : nullptr;
  if (shape.gate == AttentionGate::kInQueries)
    return {step_.projected() + shape.head_dim, sources, stride, 2 * shape.head_dim, false};
  const bool is_one = shape.gate == AttentionGate::kOneForEachHead;
  const uint32_t column = stride - part.matrix(Attention::kGate).panel_count() * kPanelRows;
  return {step_.projected() + column, sources, stride, is_one ? 1 : shape.head_dim, is_one};
}

void GpuAttention::LaunchResult(const GpuStream& stream, const Attention& shape,
                                const BoundPart& part) const {
  const Shape& own = shapes_[shape_of_layer_[part.layer]];
  const uint32_t rows = stream.rows;
  const PlanLists* const lists = step_.input().device(own.plans[IndexOf(stream.which)].lists);
  const gpu::AttentionSite site = SiteOf(shape, part.layer);
  for (const TileKind kind : kTileKinds) {
    const AttentionKernels::Attend& attend = own.kernels.attend[kind];
    // Only rows of short runs are in small tiles.
    const uint32_t most_few = step_.limits().max_sequences * (own.pieces.options().many_rows - 1);
    const uint32_t pieces =
        own.pieces.MostPieces(kind, kind == kFewRows ? std::min(rows, most_few) : rows);
    if (pieces == 0 || (kind == kManyRows && !stream.has_many_rows)) continue;
    step_.device().Launch(attend.kernel,
                          {pieces * attend.blocks, 1, attend.warps, attend.shared_bytes},
                          {site, &lists->pieces[kind], states_, attend.band_heads, shape.window,
                           static_cast<float>(shape.scale), static_cast<float>(shape.cap)});
  }
  const GpuWeights::Stack& output = step_.weights().stack(part.matrix(Attention::kOutput));
  uint32_t heads = gpu::kSpanColumns / std::gcd(gpu::kSpanColumns, shape.head_dim);
  if (rows > kFewCollectedRows) heads = std::max(heads, gpu::kRowWarps);
  const gpu::CollectParams collect = {site.input,
                                      &lists->states,
                                      states_,
                                      step_.ActivationsFor(output, rows),
                                      shape.head_dim,
                                      std::min(heads, shape.head_count),
                                      site.kv.v_type,
                                      step_.weights().vector(part.vector(Attention::kSinks)),
                                      GatesOf(stream, shape, part)};
  step_.device().Launch(
      own.kernels.collect,
      {rows, DivideUp(shape.head_count, heads), collect.warps(), collect.shared_bytes()}, collect);
  step_.Multiply(output, collect.to, step_.result());
}

void GpuAttention::Count(const Batch& batch, StepCounters& counters) const {
  const KvLayout& layout = kv_.layout();
  const uint64_t rows = batch.row_count();
  for (uint32_t layer = 0; layer < shape_of_layer_.size(); ++layer) {
    const Attention* const attention = step_.config().layers[layer].Find<Attention>();
    if (attention == nullptr) continue;
    const Shape& shape = shapes_[shape_of_layer_[layer]];
    const uint64_t unit_bytes = attention->kv_head_count * (layout.k_unit_bytes(shape.kv_group) +
                                                            layout.v_unit_bytes(shape.kv_group));
    if (!attention->kv_layer.has_value())
      counters.kv_written_bytes += rows * unit_bytes / kUnitTokens;
    const StepRowSet which = layer < first_tail_layer_ ? StepRowSet::kAll : StepRowSet::kWithLogits;
    counters.kv_read_bytes += shape.plans[IndexOf(which)].read_units * unit_bytes;
  }
}

}  // namespace kvasir
