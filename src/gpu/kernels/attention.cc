// The kernels of attention: preparing heads and storing KV, attending, and collecting the results.
#include "gpu/kernels/activations.h"
#include "gpu/kernels/attend_ints.h"
#include "gpu/kernels/attend_tensor.h"
#include "gpu/kernels/stored_kv.h"

namespace kvasir::gpu {
namespace {

// Lets all lanes read the whole head in `room`.
template <uint32_t kParts>
__device__ void Publish(Head<kParts>& head, float* room) {
  __syncwarp();
  head.ForOwn([&](const Four& x, uint32_t channel) { At<Four>(room + channel) = x; });
  __syncwarp();
}

template <uint32_t kParts>
__device__ void NormalizeHead(Head<kParts>& head, const float* weights, float epsilon,
                              float* room) {
  Publish(head, room);
  const float factor = InverseRms(room, head.dim, epsilon);
  if (weights == nullptr) return head.Scale(factor);
  head.ForOwn([&](Four& x, uint32_t channel) {
    const Four by = At<Four>(weights + channel);
#pragma unroll
    for (int i = 0; i < 4; ++i) x[i] = x[i] * factor * by[i];
  });
}

// As RotatePair of kernels/rows/row_ops.inl.
template <uint32_t kParts>
__device__ void Rotate(Head<kParts>& head, const PrepareHeadsParams& p, const StepRow& row,
                       float* room) {
  const uint32_t pairs = p.rope_dim / 2;
  const bool has_halves = p.pairing == RopePairing::kHalves;
  if (has_halves) Publish(head, room);
  head.ForParts([&](Four& x, uint32_t first) {
    const Four before = x;
#pragma unroll
    for (uint32_t i = 0; i < 4; ++i) {
      const uint32_t channel = first + i;
      if (channel >= p.rope_dim) break;
      const bool is_second = has_halves ? channel >= pairs : i % 2 != 0;
      const uint32_t pair = !has_halves ? channel / 2 : is_second ? channel - pairs : channel;
      const float other = has_halves ? room[is_second ? pair : pair + pairs] : before[i ^ 1];
      const bool is_line = pair % 3 == 1 && pair / 3 < p.line_pairs;
      const bool is_column = pair % 3 == 2 && pair / 3 < p.column_pairs;
      const uint32_t position =
          (is_line ? row.line - row.time : 0) + (is_column ? row.column - row.time : 0) + row.time;
      const float* const angles = p.angles + size_t{position} * p.position_floats;
      const float turned = other * angles[pairs + pair];
      x[i] = fmaf(before[i], angles[pair], is_second ? turned : -turned);
    }
  });
}

template <uint32_t kParts>
__device__ void WriteKv(Head<kParts>& head, KvType type, KvPlace to, float* room) {
  if (type == KvType::kR8) return WriteR8(head, to, room);
  if (type == KvType::kInt8) return WriteInt8(head, to);
  if (type == KvType::kInt4 && to.is_value) return WriteInt4Value(head, to);
  WriteHalves(head, to);  // Keys of int4 are staged like this.
}

template <uint32_t kParts>
__device__ void PrepareHeads(const PrepareHeadsParams& p) {
  const AttentionSite& site = p.site;
  const uint32_t index = blockIdx.y * kRowWarps + Warp();
  const uint32_t source = p.sources == nullptr ? blockIdx.x : p.sources[blockIdx.x];
  if (index >= site.heads + 2 * p.kept_heads || source == kNoRow) return;
  const StepRow row = site.rows[source];
  const uint32_t position = row.position;
  if (position == kNoPosition) return;
  const bool is_query = index < site.heads, is_value = index >= site.heads + site.kv_heads;
  const uint32_t own = is_query ? index : index - site.heads - (is_value ? site.kv_heads : 0);
  const float* const bias = is_query ? p.biases[0] : is_value ? p.biases[2] : p.biases[1];
  const float* const norm = is_query ? p.norms[0] : is_value ? nullptr : p.norms[1];
  const uint32_t column =
      is_query ? own * p.query_stride : (is_value ? p.v_column : p.k_column) + own * site.head_dim;
  const KvType type = is_value ? site.kv.v_type : site.kv.k_type;
  KvPlace to = {nullptr, position % kUnitTokens, is_value};
  if (is_query) {
    to.unit = site.queries + (size_t{source} * site.heads + own) * site.query_bytes();
  } else if (!is_value && IsStaged(type)) {
    to.unit = StagedKeys(site, row.staged, own);
  } else {
    to.unit = UnitIn(site.kv, BlockAt(site, row.table, position), own, position, is_value);
  }
  float* const room = &At<float>(SharedMemory()) + Warp() * HeadRoomFloats(128 * kParts);

  Head<kParts> head = {site.head_dim};
  head.ForOwn([&](Four& x, uint32_t channel) {
    x = At<Four>(p.products + size_t{blockIdx.x} * p.stride + column + channel);
    if (bias != nullptr) x = x + At<Four>(bias + own * head.dim + channel);
  });
  if (norm != nullptr || (is_value && p.normalizes_values))
    NormalizeHead(head, norm, p.epsilon, room);
  if (!is_value) Rotate(head, p, row, room);
  if (is_query && p.factors != nullptr)
    head.Scale(p.factors[size_t{row.growth} * p.position_floats]);
  if (is_value ? SpreadsV(type) : SpreadsK(type)) Spread(head, type);
  if (!is_query) return WriteKv(head, type, to, room);
  if (type == KvType::kR8) return WriteR8Query(head, to.unit, room);
  head.ForOwn([&](const Four& x, uint32_t channel) { At<Four>(to.unit, channel * 4) = x; });
}

__device__ void QuantizeKeys(const QuantizeKeysParams& p) {
  const AttentionSite& site = p.site;
  const uint32_t channel = threadIdx.x / 4 * 8 + threadIdx.x % 4;
  if (blockIdx.x >= p.units->count || channel >= site.head_dim) return;
  const auto& unit = ElementOf<CompleteUnit>(site.input, *p.units, blockIdx.x);
  WriteInt4Keys(
      StagedKeys(site, unit.staged, blockIdx.y), site.head_dim, channel,
      UnitIn(site.kv, BlockAt(site, unit.table, unit.position), blockIdx.y, unit.position, false));
}

// Merges up to 32 states of one head, which lie `heads` apart. Their factors depend only on the
// maxima before them, so the lanes compute one each.
template <uint32_t kParts>
__device__ void MergeStates(const States& states, size_t first, uint32_t count, uint32_t heads,
                            Softmax& merged, Head<kParts>& head) {
  const Softmax own = Lane() < count ? states.softmaxes[first + Lane() * heads] : NoTokens();
  float before = FromLane(own.max, Lane() - 1);
  if (Lane() == 0) before = merged.max;
#pragma unroll
  for (uint32_t distance = 1; distance < 32; distance *= 2) {
    const float earlier = FromLane(before, Lane() - distance);
    if (Lane() >= distance) before = fmaxf(before, earlier);
  }
  merged.max = FromLane(fmaxf(before, own.max), 31);
  Softmax left = {before, 0};
  const Blend own_blend = Merge(left, own);
  constexpr uint32_t kAtOnce = 8;
  head.ForParts([&](Four& x, uint32_t channel) {
    for (uint32_t done = 0; done < count; done += kAtOnce) {
      Four next[kAtOnce] = {};
#pragma unroll
      for (uint32_t i = 0; i < kAtOnce; ++i) {
        if (done + i >= count || channel >= head.dim) continue;
        next[i] = At<Four>(states.values + (first + (done + i) * heads) * head.dim + channel);
      }
#pragma unroll
      for (uint32_t i = 0; i < kAtOnce; ++i) {
        const Blend blend = {FromLane(own_blend.keep, done + i),
                             FromLane(own_blend.gain, done + i)};
        const float sum = FromLane(own.sum, done + i);
        if (sum == 0 && blend.gain == 0) continue;  // A chunk without tokens has written no values.
        if (channel < 128) merged.sum = fmaf(sum, blend.gain, merged.sum * blend.keep);
#pragma unroll
        for (int c = 0; c < 4; ++c) x[c] = fmaf(next[i][c], blend.gain, x[c] * blend.keep);
      }
    }
  });
}

template <uint32_t kParts>
__device__ void ApplyGates(const CollectParams& p, uint32_t index, Head<kParts>& head) {
  const size_t row = p.gates.sources == nullptr ? blockIdx.x : p.gates.sources[blockIdx.x];
  const float* const gates = p.gates.first + row * p.gates.row_stride + index * p.gates.head_stride;
  if (p.gates.is_one_for_head) return head.Scale(math::Logistic(*gates));
  head.ForOwn([&](Four& x, uint32_t channel) {
    const Four by = At<Four>(gates + channel);
#pragma unroll
    for (int i = 0; i < 4; ++i) x[i] = math::SigmoidGated(by[i], x[i]);
  });
}

// The result of one head of a row with these states.
template <uint32_t kParts>
__device__ Head<kParts> ResultOf(const CollectParams& p, InputList states, uint32_t index) {
  const uint32_t heads = p.to.columns / p.head_dim;
  const size_t first = size_t{states.first} * heads + index;
  Head<kParts> head = {p.head_dim};
  Softmax merged = NoTokens();
  if (states.count == 0) return head;
  if (states.count == 1) {
    merged = p.states.softmaxes[first];
    head.ForOwn([&](Four& x, uint32_t channel) {
      x = At<Four>(p.states.values + first * head.dim + channel);
    });
  } else {
    head.ForOwn([](Four& x, uint32_t) { x = {{kNoValue, kNoValue, kNoValue, kNoValue}}; });
    for (uint32_t done = 0; done < states.count; done += 32) {
      const uint32_t count = states.count - done < 32 ? states.count - done : 32;
      MergeStates(p.states, first + size_t{done} * heads, count, heads, merged, head);
    }
  }
  const Blend sink = p.sinks == nullptr ? Blend{} : Merge(merged, {p.sinks[index], 1});
  head.ForOwn([&](Four& x, uint32_t) {
#pragma unroll
    for (int i = 0; i < 4; ++i)
      x[i] = (p.sinks == nullptr ? x[i] : fmaf(0, sink.gain, x[i] * sink.keep)) / merged.sum;
  });
  if (SpreadsV(p.v_type)) Spread(head, p.v_type);
  if (p.gates.first != nullptr) ApplyGates(p, index, head);
  return head;
}

template <uint32_t kParts>
__device__ void Collect(const CollectParams& p) {
  const uint32_t row = blockIdx.x;
  const InputList states =
      row < p.rows->count ? ElementOf<InputList>(p.input, *p.rows, row) : InputList{};
  const uint32_t first = blockIdx.y * p.block_heads * p.head_dim, most = p.block_heads * p.head_dim;
  const uint32_t columns = p.to.columns - first < most ? p.to.columns - first : most;
  float* const results = &At<float>(SharedMemory());
  for (uint32_t i = Warp(); i * p.head_dim < columns; i += WarpCount()) {
    ResultOf<kParts>(p, states, blockIdx.y * p.block_heads + i)
        .ForOwn([&](const Four& x, uint32_t channel) {
          At<Four>(results + i * p.head_dim + channel) = x;
        });
  }
  __syncthreads();
  for (uint32_t span = Warp(); span * kSpanColumns < columns; span += WarpCount()) {
    const uint32_t column = span * kSpanColumns + Lane() * 8;
    WriteActivations(p.to, row, first / kSpanColumns + span,
                     column < columns ? At<Eight>(results + column) : Eight{},
                     results + most + Warp() * kRoomFloats);
  }
}

using Int8Values = IntValues<KvType::kInt8>;
using Int4Values = IntValues<KvType::kInt4>;

}  // namespace

// The names have the types of keys and values, and the queries of a warp. "short" is for heads of up
// to 64 channels.
#define ATTEND(name, Keys, Values, shape)                                 \
  KVASIR_KERNEL(attend_##name, AttendParams, 32 * AttendShape::kMaxWarps, \
                (shape).queries <= 2 ? 2 : 1, AttendByWarps<Keys, Values, shape>)

KVASIR_BEGIN_KERNELS(kAttentionKernels)
KVASIR_KERNEL(prepare_heads_128, PrepareHeadsParams, 32 * kRowWarps, 5, PrepareHeads<1>)
KVASIR_KERNEL(prepare_heads_256, PrepareHeadsParams, 32 * kRowWarps, 4, PrepareHeads<2>)
KVASIR_KERNEL(prepare_heads_512, PrepareHeadsParams, 32 * kRowWarps, 2, PrepareHeads<4>)
KVASIR_KERNEL(quantize_keys, QuantizeKeysParams, kMaxGpuHeadDim / 2, 1, QuantizeKeys)
KVASIR_KERNEL(collect_128, CollectParams, 32 * kRowWarps, 3, Collect<1>)
KVASIR_KERNEL(collect_256, CollectParams, 32 * kRowWarps, 3, Collect<2>)
KVASIR_KERNEL(collect_512, CollectParams, 32 * kRowWarps, 2, Collect<4>)
ATTEND(r8_r8_1, R8Keys, R8Values, kOneQuery)
ATTEND(r8_r8_2, R8Keys, R8Values, kTwoQueries)
KVASIR_KERNEL(attend_r8_r8_16, AttendParams, 128, 2, TensorAttention<false>::Run)
KVASIR_KERNEL(attend_r8_r8_16_capped, AttendParams, 128, 2, TensorAttention<true>::Run)
ATTEND(f16_f16_1, HalfKeys, HalfValues<4>, kOneQuery)
ATTEND(f16_f16_2, HalfKeys, HalfValues<4>, kTwoQueries)
ATTEND(f16_f16_8, HalfKeys, HalfValues<4>, kEightQueries)
ATTEND(f16_f16_1_short, HalfKeys, HalfValues<2>, kOneQuery)
ATTEND(f16_f16_2_short, HalfKeys, HalfValues<2>, kTwoQueries)
ATTEND(f16_f16_8_short, HalfKeys, HalfValues<2>, kEightQueries)
ATTEND(f16_int8_1, HalfKeys, Int8Values, kOneQuery)
ATTEND(f16_int4_1, HalfKeys, Int4Values, kOneQuery)
ATTEND(int8_f16_1, Int8Keys, HalfValues<4>, kOneQuery)
ATTEND(int8_int8_1, Int8Keys, Int8Values, kOneQuery)
ATTEND(int8_int4_1, Int8Keys, Int4Values, kOneQuery)
ATTEND(int4_f16_1, Int4Keys, HalfValues<4>, kOneQuery)
ATTEND(int4_int8_1, Int4Keys, Int8Values, kOneQuery)
ATTEND(int4_int4_1, Int4Keys, Int4Values, kOneQuery)
KVASIR_END_KERNELS

}  // namespace kvasir::gpu
