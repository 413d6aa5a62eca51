// The kernels of mixtures of experts, around their products. The arithmetic is that of
// kernels/rows/routing.cc and model/cpu/experts.cc.
#include "gpu/expert_params.h"
#include "gpu/kernels/numbers.h"

namespace kvasir::gpu {
namespace {

// The keys of candidates are never NaN, so that can mark those that are out.
constexpr float kTaken = kNan;
__device__ float KeyOf(float x) { return fmaxf(x, -kInfinity); }

// The candidate with the largest key, in all lanes. Among equals the first one wins.
__device__ uint32_t TakeBest(float* keys, uint32_t count) {
  float best = -kInfinity;
  uint32_t index = UINT32_MAX;
  const auto offer = [&](float key, uint32_t other) {
    if (!(key > best || (key == best && other < index))) return;
    best = key;
    index = other;
  };
  for (uint32_t i = Lane(); i < count; i += 32) offer(keys[i], i);
#pragma unroll
  for (uint32_t lanes = 16; lanes > 0; lanes /= 2) {
    const float key = Across(best, lanes);
    offer(key, Across(index, lanes));
  }
  if (Lane() == index % 32) keys[index] = kTaken;  // Only this lane reads it.
  return index;
}

// Turns logits into scores. A lane reads only those that it has written, until the last line.
__device__ void Score(const RouteParams& p, float* scores) {
  const uint32_t count = p.group.expert_count;
  if (p.scoring == ExpertScoring::kSigmoid) {
    for (uint32_t e = Lane(); e < count; e += 32) scores[e] = 1.0f / (1.0f + math::Exp(-scores[e]));
    return __syncwarp();
  }
  float largest = -kInfinity, sum = 0;
  for (uint32_t e = Lane(); e < count; e += 32) largest = fmaxf(largest, scores[e]);
  largest = MaxOfLanes<16>(largest);
  for (uint32_t e = Lane(); e < RoundUp(count, 32); e += 32) {
    const float power = e < count ? math::Exp(scores[e] - largest) : 0;
    if (e < count) scores[e] = power;
    sum = (sum + power) + Across(power, 16);  // Lanes 0 to 15 have the CPU's.
  }
  const float factor = 1.0f / FromLane(SumOfLanes<8>(sum), 0);
  for (uint32_t e = Lane(); e < count; e += 32) scores[e] *= factor;
  __syncwarp();
}

// Takes out the experts whose group is not among the best.
__device__ void LimitGroups(const RouteParams& p, float* keys, float* group_keys) {
  const uint32_t size = p.group.expert_count / p.group_count;
  __syncwarp();
  for (uint32_t group = Lane(); group < p.group_count; group += 32) {
    float first = -kInfinity, second = -kInfinity;
    for (uint32_t e = group * size; e < (group + 1) * size; ++e) {
      second = fmaxf(second, fminf(first, keys[e]));
      first = fmaxf(first, keys[e]);
    }
    group_keys[group] = KeyOf(first + second);
  }
  for (uint32_t i = 0; i < p.used_groups; ++i) TakeBest(group_keys, p.group_count);
  __syncwarp();
  for (uint32_t e = Lane(); e < p.group.expert_count; e += 32) {
    if (group_keys[e / size] >= -kInfinity) keys[e] = kTaken;
  }
}

__device__ void Choose(const RouteParams& p, uint32_t row) {
  const uint32_t count = p.group.expert_count, used = p.group.of.used;
  float* const scores = &At<float>(SharedMemory()) + Warp() * p.warp_words();
  float* const keys = scores + count;
  uint32_t* const chosen = &At<uint32_t>(keys + count + p.group_count);
  const float* const logits = p.logits + size_t{row} * p.stride;
#pragma unroll 4
  for (uint32_t e = Lane(); e < count; e += 32)
    scores[e] = p.bias == nullptr ? logits[e] : logits[e] + p.bias[e];
  Score(p, scores);
  for (uint32_t e = Lane(); e < count; e += 32) {
    keys[e] = KeyOf(p.choice_bias == nullptr ? scores[e] : scores[e] + p.choice_bias[e]);
  }
  if (p.used_groups < p.group_count) LimitGroups(p, keys, keys + count);
  float sum = 1e-20f;
  for (uint32_t i = 0; i < used; ++i) {
    const uint32_t expert = TakeBest(keys, count);
    if (Lane() == 0) chosen[i] = expert;
    sum += scores[expert];
  }
  __syncwarp();
  const float factor = p.scale / (p.normalizes ? sum : 1.0f);
  for (uint32_t i = Lane(); i < used; i += 32) {
    const uint32_t expert = chosen[i];
    uint32_t rank = 0;
    for (uint32_t other = 0; other < used; ++other) rank += chosen[other] < expert ? 1 : 0;
    const float weight = scores[expert] * factor;
    p.group.of.choices[size_t{row} * used + rank] = {
        expert, p.expert_scales == nullptr ? weight : weight * p.expert_scales[expert], 0};
  }
  if (Lane() != 0) return;
  p.group.of.shared_weights[row] =
      p.shared_column == 0 ? 1.0f : 1.0f / (1.0f + math::Exp(-logits[p.shared_column]));
}

// The sum of the values of the lanes before this one. `total` grows by those of all.
__device__ uint32_t Before(uint32_t value, uint32_t& total) {
  uint32_t sum = value;
#pragma unroll
  for (uint32_t distance = 1; distance < 32; distance *= 2) {
    const uint32_t earlier = FromLane(sum, Lane() - distance);
    if (Lane() >= distance) sum += earlier;
  }
  const uint32_t before = total + sum - value;
  total += FromLane(sum, 31);
  return before;
}

// One warp replaces each expert's number of rows by its first slot, and lists the groups.
__device__ void ListGroups(const GroupParams& p, uint32_t* counts) {
  uint32_t slots = 0, groups = 0;
  for (uint32_t e = Lane(); e < RoundUp(p.expert_count, 32); e += 32) {
    const uint32_t rows = e < p.expert_count ? counts[e] : 0;
    const uint32_t first = Before(RoundUp(rows, kSlotAlignment), slots);
    uint32_t group = Before(DivideUp(rows, p.groups.max_rows), groups);
    if (e < p.expert_count) counts[e] = first;
    for (uint32_t done = 0; done < rows; done += p.groups.max_rows) {
      const uint32_t end = done + p.groups.max_rows < rows ? done + p.groups.max_rows : rows;
      p.groups.list[group++] = {e, first + done, first + end};
    }
  }
  if (Lane() == 0) *p.groups.count = groups;
}

// A counting sort.
__device__ void SortChoices(const GroupParams& p) {
  uint32_t* const counts = &At<uint32_t>(SharedMemory());
  const uint32_t total = *p.of.live_rows * p.of.used;
  for (uint32_t e = threadIdx.x; e < p.expert_count; e += blockDim.x) counts[e] = 0;
  for (uint32_t slot = threadIdx.x; slot < p.slot_count; slot += blockDim.x) {
    p.slot_rows[slot] = p.slot_experts[slot] = kNoRow;
  }
  __syncthreads();
#pragma unroll 4
  for (uint32_t i = threadIdx.x; i < total; i += blockDim.x)
    atomicAdd(&counts[p.of.choices[i].expert], 1);
  __syncthreads();
  if (Warp() == 0) ListGroups(p, counts);
  __syncthreads();
  for (uint32_t i = threadIdx.x; i < total; i += blockDim.x) {
    const uint32_t expert = p.of.choices[i].expert, slot = atomicAdd(&counts[expert], 1);
    p.of.choices[i].slot = slot;
    p.slot_rows[slot] = i / p.of.used;
    p.slot_experts[slot] = expert;
  }
}

__device__ void Route(const RouteParams& p) {
  const uint32_t row = blockIdx.x * WarpCount() + Warp(), live_rows = *p.group.of.live_rows;
  if (row < live_rows) Choose(p, row);
  if (gridDim.x > 1) return;
  __syncthreads();
  SortChoices(p.group);
}

__device__ void Group(const GroupParams& p) { SortChoices(p); }

__device__ void Join(const JoinParams& p) {
  using Four = Vector<float, 4>;
  const uint32_t row = blockIdx.x, column = (blockIdx.y * blockDim.x + threadIdx.x) * 4;
  const uint32_t live_rows = *p.of.live_rows;
  if (row >= live_rows || column >= p.columns) return;
  Four sum = {};
  const auto add = [&](float weight, const Four& product) {
#pragma unroll
    for (int i = 0; i < 4; ++i) sum[i] = fmaf(weight, product[i], sum[i]);
  };
#pragma unroll 4
  for (uint32_t i = 0; i < p.of.used; ++i) {
    const SlotChoice choice = p.of.choices[size_t{row} * p.of.used + i];
    Four product = At<Four>(p.products + size_t{choice.slot} * p.columns + column);
    if (p.biases != nullptr)
      product = product + At<Four>(p.biases + size_t{choice.expert} * p.columns + column);
    add(choice.weight, product);
  }
  const size_t own = size_t{row} * p.columns + column;
  if (p.shared != nullptr) add(p.of.shared_weights[row], At<Four>(p.shared + own));
  At<Four>(p.out + own) = sum;
}

}  // namespace

KVASIR_BEGIN_KERNELS(kExpertKernels)
KVASIR_KERNEL(route_experts, RouteParams, 32 * kRowWarps, 4, Route)
KVASIR_KERNEL(group_experts, GroupParams, 1024, 1, Group)
KVASIR_KERNEL(join_experts, JoinParams, 32 * kRowWarps, 4, Join)
KVASIR_END_KERNELS

}  // namespace kvasir::gpu
