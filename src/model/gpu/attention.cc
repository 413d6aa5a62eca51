#include "model/gpu/attention.h"

#include <algorithm>

#include "kernels/attention/attention.h"

namespace kvasir {
namespace {

constexpr uint32_t kBlocksAMultiprocessor = 4;  // Enough blocks of attention to keep it busy.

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
  // Enough for any step whose chunks are not cut, and for one row of the longest context.
  const uint32_t state_rows =
      std::max(limits.max_rows, gpu::DivideUp(config.context_length, kChunkTokens));
  const size_t state_floats = config.Largest<Attention>(
      [](const Attention& shape) { return shape.head_count * gpu::StateFloats(shape.head_dim); });
  return {.q = layout.Take<float>(rows * config.Largest<Attention>(&Attention::q_width)),
          .k = layout.Take<float>(kv_floats),
          .v = layout.Take<float>(kv_floats),
          .states = layout.Take<float>(state_rows * state_floats),
          .state_rows = state_rows};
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
  const GpuStepInput& input = step_.input();
  const uint32_t window = shape.window;
  // Few rows with long contexts are cut by chunk, so that they occupy the whole device. A window sees
  // part of a chunk at each end.
  const uint32_t max_chunks = window == 0 ? gpu::DivideUp(config_.context_length, kChunkTokens)
                                          : gpu::DivideUp(window, kChunkTokens) + 1;
  const uint32_t blocks_x =
      rows * shape.kv_head_count * gpu::DivideUp(shape.group(), gpu::kQueries);
  const uint32_t blocks_y =
      gpu::DivideUp(kBlocksAMultiprocessor * step_.device().multiprocessor_count(), blocks_x);
  gpu::AttendParams attend = {};
  attend.rows = step_.rows();
  attend.row_stride = input.row_bytes;
  attend.q = scratch_.q;
  attend.states = scratch_.states;
  attend.kv = kv;
  attend.heads = shape.head_count;
  attend.kv_heads = shape.kv_head_count;
  attend.head_dim = shape.head_dim;
  attend.window = window;
  attend.splits = blocks_y == 1 ? 1 : std::min(max_chunks, scratch_.state_rows / rows);
  attend.blocks_y = std::min(blocks_y, attend.splits);
  attend.scale = static_cast<float>(shape.scale);
  attend.cap = static_cast<float>(shape.cap);
  step_.device().Launch(AttendKernel(layout_.types), blocks_x, attend.blocks_y, attend);

  gpu::JoinChunksParams join = {};
  join.rows = step_.rows();
  join.row_stride = input.row_bytes;
  join.states = scratch_.states;
  join.records = step_.scratch().records;
  join.values = step_.scratch().floats;
  join.heads = shape.head_count;
  join.head_dim = shape.head_dim;
  join.window = window;
  join.splits = attend.splits;
  join.v_type = kv.v_type;
  const uint32_t heads_a_block = shape.head_dim % kActivationBlock == 0 ? 1 : 2;
  step_.device().Launch(gpu::KernelId::join_chunks, shape.head_count / heads_a_block, rows, join);
}

void GpuAttention::Count(const Batch& batch, StepCounters& counters) const {
  for (uint32_t g = 0; g < layout_.group_count(); ++g) {
    const KvGroup& group = layout_.groups[g];
    const uint64_t layer_bytes =
        group.kv_heads * (layout_.k_unit_bytes(g) + layout_.v_unit_bytes(g));
    uint64_t readings = 0;  // A block of a kernel reads the KV for kQueries heads.
    for (const uint32_t layer : group.layers) {
      readings += gpu::DivideUp(config_.layers[layer].Find<Attention>()->group(), gpu::kQueries);
    }
    for (const BatchSequence& sequence : batch.sequences) {
      const uint32_t count = static_cast<uint32_t>(sequence.tokens.size());
      counters.kv_written_bytes += count * group.layers.size() * layer_bytes / kUnitTokens;
      for (uint32_t i = 0; i < count; ++i) {
        const uint32_t seen = sequence.start + i + 1;
        const uint32_t units =
            gpu::DivideUp(group.window == 0 ? seen : std::min(seen, group.window), kUnitTokens);
        counters.kv_read_bytes += units * readings * layer_bytes;
      }
    }
  }
}

}  // namespace kvasir
