#include "model/gpu/attention.h"

#include <algorithm>
#include <variant>

#include "kernels/attention/attention.h"

namespace kvasir {
namespace {

constexpr uint32_t kBlocksAMultiprocessor = 4;  // Enough blocks of attention to keep it busy.
constexpr uint32_t kMaxShares = 1024;
// There are enough states to share any step evenly among the blocks of so many multiprocessors. A larger GPU
// gets longer pieces if many rows are near the end of the context.
constexpr uint32_t kPlannedMultiprocessors = 132;

uint32_t SlicesOf(const Attention& shape) { return gpu::DivideUp(shape.group(), gpu::kQueries); }
uint32_t BlocksAPiece(const Attention& shape) { return shape.kv_head_count * SlicesOf(shape); }

PieceLimits PieceLimitsOf(const Attention& shape, uint32_t context, uint32_t max_rows,
                          uint32_t multiprocessors) {
  const auto shares = [&](uint32_t count) {
    return std::min(kMaxShares, gpu::DivideUp(kBlocksAMultiprocessor * count, BlocksAPiece(shape)));
  };
  // A window sees part of a chunk at each end.
  const uint32_t max_chunks =
      shape.window == 0 ? gpu::DivideUp(context, kChunkTokens)
                        : gpu::DivideUp(std::min(shape.window, context), kChunkTokens) + 1;
  // With s shares, n rows of c chunks leave n (c - n c / s) states beside their first ones: at most s c / 4.
  const uint32_t cut_rows = std::min(max_rows, gpu::DivideUp(shares(kPlannedMultiprocessors), 4));
  return {.window = shape.window,
          .tile_rows = std::max(1u, gpu::kQueries / shape.group()),
          .shares = shares(multiprocessors),
          .max_states = max_rows + cut_rows * max_chunks};
}

bool HaveSamePieces(const Attention& a, const Attention& b) {
  return a.window == b.window && a.head_count == b.head_count && a.kv_head_count == b.kv_head_count;
}

std::vector<const Attention*> ShapesWithOwnPieces(const ModelConfig& config) {
  std::vector<const Attention*> shapes;
  for (const Layer& layer : config.layers) {
    for (const Part& part : layer.parts) {
      const auto* const shape = std::get_if<Attention>(&part.operation);
      const auto is_same = [&](const Attention* other) { return HaveSamePieces(*shape, *other); };
      if (shape != nullptr && std::none_of(shapes.begin(), shapes.end(), is_same))
        shapes.push_back(shape);
    }
  }
  return shapes;
}

size_t PlanBytes(uint32_t rows, uint32_t shares) {
  return rows * sizeof(gpu::RowStates) + (rows + shares) * sizeof(gpu::AttendPiece);
}

gpu::KernelId AttendKernel(KvTypes types) {
  using gpu::KernelId;
  static constexpr KernelId kKernels[3][3] = {
      {KernelId::attend_f16_f16, KernelId::attend_f16_int8, KernelId::attend_f16_int4},
      {KernelId::attend_int8_f16, KernelId::attend_int8_int8, KernelId::attend_int8_int4},
      {KernelId::attend_int4_f16, KernelId::attend_int4_int8, KernelId::attend_int4_int4}};
  return kKernels[static_cast<size_t>(types.k)][static_cast<size_t>(types.v)];
}

}  // namespace

GpuAttention::Scratch GpuAttention::LayOut(const ModelConfig& config, const StepLimits& limits,
                                           ScratchLayout& layout) {
  const size_t rows = limits.max_rows;
  const size_t kv_floats = rows * config.Largest<Attention>(&Attention::kv_width);
  const size_t state_floats = config.Largest<Attention>([&](const Attention& shape) {
    const size_t states =
        PieceLimitsOf(shape, config.context_length, limits.max_rows, kPlannedMultiprocessors)
            .max_states;
    return states * shape.head_count * gpu::StateFloats(shape.head_dim);
  });
  const size_t plan_bytes =
      ShapesWithOwnPieces(config).size() * PlanBytes(limits.max_rows, kMaxShares);
  return {.q = layout.Take<float>(rows * config.Largest<Attention>(&Attention::q_width)),
          .k = layout.Take<float>(kv_floats),
          .v = layout.Take<float>(kv_floats),
          .states = layout.Take<float>(state_floats),
          .plans = layout.Take<std::byte>(plan_bytes)};
}

Status GpuAttention::AllocateOnHost(const StepLimits& limits) {
  size_t bytes = 0;
  for (const Attention* shape : ShapesWithOwnPieces(config_)) {
    const PieceLimits own = PieceLimitsOf(*shape, config_.context_length, limits.max_rows,
                                          step_.device().multiprocessor_count());
    plans_.push_back({shape, own, bytes});
    bytes += PlanBytes(limits.max_rows, own.shares);
  }
  KV_ASSIGN_OR_RETURN(host_plans_, step_.device().AllocateOnHost(bytes));
  return OkStatus();
}

const GpuAttention::Plan& GpuAttention::PlanOf(const Attention& shape) const {
  return *std::find_if(plans_.begin(), plans_.end(),
                       [&](const Plan& plan) { return HaveSamePieces(*plan.shape, shape); });
}

void GpuAttention::Send(const Batch& batch) {
  const uint32_t rows = batch.row_count();
  for (Plan& plan : plans_) {
    auto* const states = reinterpret_cast<gpu::RowStates*>(host_plans_.data() + plan.offset);
    auto* const pieces = reinterpret_cast<gpu::AttendPiece*>(states + rows);
    plan.read_units =
        CutIntoPieces(batch, plan.limits, {states, rows}, {pieces, rows + plan.limits.shares});
    step_.device().Copy(scratch_.plans + plan.offset, states, PlanBytes(rows, plan.limits.shares));
  }
}

void GpuAttention::Launch(uint32_t rows, const Attention& shape, const BoundPart& part) {
  const GpuStep::Product qkv[] = {{&part.matrix(Attention::kQ), scratch_.q, shape.q_width()},
                                  {&part.matrix(Attention::kK), scratch_.k, shape.kv_width()},
                                  {&part.matrix(Attention::kV), scratch_.v, shape.kv_width()}};
  step_.Multiply(rows, /*add=*/false, qkv);
  const gpu::LayerKv kv = KvOf(shape, part.layer);
  PrepareHeads(rows, shape, part, kv);
  Attend(rows, shape, kv);
  step_.AddProduct(rows, part.matrix(Attention::kOutput));
}

gpu::LayerKv GpuAttention::KvOf(const Attention& shape, uint32_t layer) const {
  const KvLayout::LayerPlace place = layout_.PlaceOf(layer);
  const uint32_t g = place.group;
  gpu::LayerKv kv = {};
  kv.blocks = reinterpret_cast<char*>(kv_[g].blocks);
  kv.block_bytes = kv_[g].block_bytes;
  kv.offset = layout_.k_offset(g, place.slot, 0);
  kv.v_offset = layout_.v_offset(g, place.slot, 0) - kv.offset;
  if (shape.kv_head_count > 1) kv.head_bytes = layout_.k_offset(g, place.slot, 1) - kv.offset;
  kv.k_unit_bytes = static_cast<uint32_t>(layout_.k_unit_bytes(g));
  kv.v_unit_bytes = static_cast<uint32_t>(layout_.v_unit_bytes(g));
  kv.table = step_.Numbers<uint32_t>(step_.input().tables);
  if (layout_.staged()) {
    const size_t offset = layout_.newest_keys_offset(g, place.slot, 0);
    kv.staged = reinterpret_cast<char*>(kv_[g].staged) + offset;
    kv.staged_bytes = kv_[g].staged_bytes;
    kv.staged_head_bytes = KUnitBytes(KvType::kF16, shape.head_dim);
  }
  kv.group = g;
  kv.block_tokens = layout_.block_tokens;
  kv.k_type = layout_.types.k;
  kv.v_type = layout_.types.v;
  return kv;
}

void GpuAttention::PrepareHeads(uint32_t rows, const Attention& shape, const BoundPart& part,
                                const gpu::LayerKv& kv) {
  const GpuStepInput& input = step_.input();
  gpu::PrepareHeadsParams prepare = {};
  prepare.rows = step_.rows();
  prepare.row_stride = input.row_bytes;
  const PositionTable::Place numbers = step_.positions().place(part.layer);
  prepare.angle_offset = input.positions + numbers.angles * sizeof(float);
  if (shape.query_growth.rate != 0.0) {
    prepare.factor_offset = input.positions + numbers.query_factor * sizeof(float);
  }
  prepare.q = scratch_.q;
  prepare.k = scratch_.k;
  prepare.v = scratch_.v;
  prepare.bias[0] = step_.OnDevice(part.vector(Attention::kQBias));
  prepare.bias[1] = step_.OnDevice(part.vector(Attention::kKBias));
  prepare.bias[2] = step_.OnDevice(part.vector(Attention::kVBias));
  prepare.norm[0] = step_.OnDevice(part.vector(Attention::kQNorm));
  prepare.norm[1] = step_.OnDevice(part.vector(Attention::kKNorm));
  prepare.kv = kv;
  prepare.heads = shape.head_count;
  prepare.kv_heads = shape.kv_head_count;
  prepare.head_dim = shape.head_dim;
  prepare.rope_dim = shape.rope.dim;
  prepare.rope_halves = shape.rope.pairing == RopePairing::kHalves ? 1 : 0;
  prepare.epsilon = config_.norm_eps;
  step_.device().Launch(gpu::KernelId::prepare_heads, rows, 1, prepare);
  if (!layout_.staged()) return;
  // A row completes at most one unit.
  step_.device().Launch(
      gpu::KernelId::quantize_keys, std::min(rows, input.max_passed_units), shape.kv_head_count,
      gpu::QuantizeKeysParams{step_.Numbers<uint32_t>(input.unit_count),
                              step_.Numbers<gpu::CompleteUnit>(input.units), kv, shape.head_dim});
}

void GpuAttention::Attend(uint32_t rows, const Attention& shape, const gpu::LayerKv& kv) {
  const Plan& plan = PlanOf(shape);
  const auto* const row_states =
      reinterpret_cast<const gpu::RowStates*>(scratch_.plans + plan.offset);
  gpu::AttendParams attend = {};
  attend.rows = step_.rows();
  attend.row_stride = step_.input().row_bytes;
  attend.pieces = reinterpret_cast<const gpu::AttendPiece*>(row_states + rows);
  attend.q = scratch_.q;
  attend.states = scratch_.states;
  attend.kv = kv;
  attend.heads = shape.head_count;
  attend.kv_heads = shape.kv_head_count;
  attend.head_dim = shape.head_dim;
  attend.window = shape.window;
  attend.scale = static_cast<float>(shape.scale);
  attend.cap = static_cast<float>(shape.cap);
  // A graph is recorded for a number of rows, so the grid has room for the most pieces that they can have.
  step_.device().Launch(AttendKernel(layout_.types),
                        (rows + plan.limits.shares) * BlocksAPiece(shape), 1, attend);

  gpu::JoinChunksParams join = {};
  join.rows = row_states;
  join.states = scratch_.states;
  join.records = step_.scratch().records;
  join.values = step_.scratch().floats;
  join.heads = shape.head_count;
  join.head_dim = shape.head_dim;
  join.v_type = kv.v_type;
  const uint32_t heads_a_block = shape.head_dim % kActivationBlock == 0 ? 1 : 2;
  step_.device().Launch(gpu::KernelId::join_chunks, rows, shape.head_count / heads_a_block, join);
}

void GpuAttention::Count(const Batch& batch, StepCounters& counters) const {
  for (uint32_t g = 0; g < layout_.group_count(); ++g) {
    const KvGroup& group = layout_.groups[g];
    const uint64_t layer_bytes =
        group.kv_heads * (layout_.k_unit_bytes(g) + layout_.v_unit_bytes(g));
    counters.kv_written_bytes +=
        batch.row_count() * group.layers.size() * layer_bytes / kUnitTokens;
    for (const uint32_t layer : group.layers) {
      const Attention& shape = *config_.layers[layer].Find<Attention>();
      counters.kv_read_bytes += PlanOf(shape).read_units * SlicesOf(shape) * layer_bytes;
    }
  }
}

}  // namespace kvasir
