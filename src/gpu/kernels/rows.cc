// The kernels that work row by row: norms, activations and logits. Their arithmetic is that of
// kernels/rows/row_ops.inl.
#include "gpu/kernels/activations.h"

namespace kvasir::gpu {
namespace {

// Calls visit(span, the lane's first column) for the warp's share of a row.
template <typename Visit>
__device__ void ForOwnSpans(uint32_t columns, Visit visit) {
  for (uint32_t span = Warp(); span * kSpanColumns < columns; span += WarpCount()) {
    visit(span, span * kSpanColumns + Lane() * 8);
  }
}

// InverseRms of a row that the block's threads have just written to shared memory.
__device__ float SharedInverseRms(const float* row, const NormalizeParams& p, float* result) {
  __syncthreads();
  if (Warp() == 0) {
    const float factor = InverseRms(row, p.to.columns, p.epsilon);
    if (Lane() == 0) *result = factor;
  }
  __syncthreads();
  return *result;
}

__device__ Eight Normalized(Eight x, float factor, const Eight& weights) {
#pragma unroll
  for (int i = 0; i < 8; ++i) x[i] = x[i] * factor * weights[i];
  return x;
}

__device__ void Normalize(const NormalizeParams& p) {
  StartNextKernel();
  const uint32_t columns = p.to.columns;
  const size_t first = size_t{blockIdx.x} * columns;
  const float* const x =
      p.x + (p.sources == nullptr ? first : size_t{p.sources[blockIdx.x]} * columns);
  float* const row = &At<float>(SharedMemory());
  float* const rooms = row + columns;
  float* const result = rooms + WarpCount() * kRoomFloats;
  if (blockIdx.x == 0 && threadIdx.x * 32 < columns) PrefetchToL2(p.norm + threadIdx.x * 32);
  WaitForEarlierKernels();

  float branch_factor = 0;
  if (p.branch_norm != nullptr) {
    ForOwnSpans(columns, [&](uint32_t, uint32_t column) {
      if (column < columns) At<Eight>(row + column) = At<Eight>(p.branch + first + column);
    });
    branch_factor = SharedInverseRms(row, p, result);
  }
  ForOwnSpans(columns, [&](uint32_t, uint32_t column) {
    if (column >= columns) return;
    Eight sum = At<Eight>(x + column);
    if (p.branch != nullptr) {
      Eight branch = At<Eight>(p.branch + first + column);
      if (p.branch_norm != nullptr) {
        branch = Normalized(branch, branch_factor, At<Eight>(p.branch_norm + column));
      }
#pragma unroll
      for (int i = 0; i < 8; ++i) sum[i] += branch[i] * p.branch_scale;
      At<Eight>(p.sum + first + column) = sum;
    }
    At<Eight>(row + column) = sum;
  });
  const float factor = SharedInverseRms(row, p, result);
  ForOwnSpans(columns, [&](uint32_t span, uint32_t column) {
    Eight normed = {};
    if (column < columns) {
      normed = Normalized(At<Eight>(row + column), factor, At<Eight>(p.norm + column));
      if (p.hidden != nullptr) At<Eight>(p.hidden + first + column) = normed;
#pragma unroll
      for (int i = 0; i < 8; ++i) normed[i] *= p.scale;
    }
    WriteActivations(p.to, blockIdx.x, span, normed, rooms + Warp() * kRoomFloats);
  });
}

__device__ float Gated(Activation activation, float gate, float up) {
  float inner = gate;
  if (activation == Activation::kGeluTanh) {
    inner = gate * fmaf(gate * gate, 0.0713548162726f, 1.59576912161f);
  } else if (activation == Activation::kClampedSilu) {
    gate = math::Min(7.0f, gate);
    inner = gate * 1.702f;
    up = math::Max(-7.0f, math::Min(7.0f, up)) + 1.0f;
  }
  return gate * math::Logistic(inner) * up;
}

__device__ void Activate(const ActivateParams& p) {
  StartNextKernel();
  // Neighbouring rows share the cache lines of their tile, so they are neighbouring warps.
  const uint32_t item = blockIdx.x * kRowWarps + Warp(), columns = p.to.columns;
  const uint32_t row = item % p.to.rows, span = item / p.to.rows;
  WaitForEarlierKernels();
  if (span * kSpanColumns >= columns) return;
  const float* const gates = p.gate_up + size_t{row} * 2 * columns;
  const uint32_t column = span * kSpanColumns + Lane() * 8;
  Eight x = {};
  if (column < columns) {
    const Eight gate = At<Eight>(gates + column), up = At<Eight>(gates + columns + column);
    const auto apply = [&](Activation activation) {
#pragma unroll
      for (int i = 0; i < 8; ++i) x[i] = Gated(activation, gate[i], up[i]);
    };
    p.activation == Activation::kSilu ? apply(Activation::kSilu) : apply(p.activation);
  }
  WriteActivations(p.to, row, span, x, &At<float>(SharedMemory()) + Warp() * kRoomFloats);
}

// A lane's share of a block of logits is kLaneLogits values, 32 apart.
constexpr uint32_t kLaneLogits = kLogitsBlock / 32;

__device__ Vector<float, kLaneLogits> LoadLogits(const LogitsParams& p, uint32_t first_token) {
  Vector<float, kLaneLogits> logits;
#pragma unroll
  for (uint32_t i = 0; i < kLaneLogits; ++i) {
    const uint32_t token = first_token + 32 * i;
    logits[i] = token < p.vocab ? p.logits[size_t{blockIdx.x} * p.stride + token] : 0;
  }
  return logits;
}

__device__ void FinishLogits(const LogitsParams& p) {
  StartNextKernel();
  const uint32_t blocks = DivideUp(p.vocab, kLogitsBlock), block = blockIdx.y * kRowWarps + Warp();
  WaitForEarlierKernels();
  if (block >= blocks) return;
  const uint32_t first = block * kLogitsBlock + Lane();
  Vector<float, kLaneLogits> logits = LoadLogits(p, first);
  float largest = -kInfinity;
#pragma unroll
  for (uint32_t i = 0; i < kLaneLogits; ++i) {
    if (first + 32 * i >= p.vocab) break;
    if (p.cap > 0) {
      logits[i] = p.cap * math::Tanh(logits[i] * (1.0f / p.cap));
      p.logits[size_t{blockIdx.x} * p.stride + first + 32 * i] = logits[i];
    }
    largest = fmaxf(largest, logits[i]);
  }
  largest = MaxOfLanes<16>(largest);
  if (Lane() == 0) p.maxima[size_t{blockIdx.x} * blocks + block] = largest;
}

// Integers in the order of the floats. Both zeros are equal.
__device__ int32_t OrderOf(float x) {
  const auto magnitude = static_cast<int32_t>(BitsOf(fabsf(x)));
  return x < 0 ? -magnitude : magnitude;
}

// The threshold is the largest value that the maxima of `wanted` blocks reach. So at least as many
// logits reach it, and only those blocks are read.
__device__ void FindLargest(const LargestParams& p) {
  StartNextKernel();
  const uint32_t row = blockIdx.x, wanted = p.wanted[row], vocab = p.from.vocab;
  const uint32_t blocks = DivideUp(vocab, kLogitsBlock);
  const float* const maxima = p.from.maxima + size_t{row} * blocks;
  uint32_t& count = At<uint32_t>(SharedMemory());
  int32_t& threshold = At<int32_t>(SharedMemory(), 4);
  int32_t* const orders = &threshold + 1;
  WaitForEarlierKernels();
  if (wanted == 0) return;
  if (threadIdx.x == 0) {
    count = 0;
    threshold = OrderOf(-kInfinity);
  }
  for (uint32_t i = threadIdx.x; i < blocks; i += blockDim.x) orders[i] = OrderOf(maxima[i]);
  __syncthreads();
  for (uint32_t i = threadIdx.x; i < blocks; i += blockDim.x) {
    uint32_t reaching = 0;
#pragma unroll 8
    for (uint32_t other = 0; other < blocks; ++other)
      reaching += orders[other] >= orders[i] ? 1 : 0;
    if (reaching >= wanted) atomicMax(&threshold, orders[i]);
  }
  __syncthreads();
  for (uint32_t block = Warp(); block < blocks; block += kRowWarps) {
    if (orders[block] < threshold) continue;
    const uint32_t first = block * kLogitsBlock + Lane();
    const Vector<float, kLaneLogits> logits = LoadLogits(p.from, first);
#pragma unroll
    for (uint32_t i = 0; i < kLaneLogits; ++i) {
      if (first + 32 * i >= vocab || OrderOf(logits[i]) < threshold) continue;
      const uint32_t place = atomicAdd(&count, 1);
      if (place < LargestLogits::kCapacity)
        p.largest[row].entries[place] = {first + 32 * i, logits[i]};
    }
  }
  __syncthreads();
  if (threadIdx.x == 0) p.largest[row].count = count;
  if (count <= LargestLogits::kCapacity) return;
  for (uint32_t i = threadIdx.x; i < vocab; i += blockDim.x) {
    p.host_logits[size_t{row} * vocab + i] = p.from.logits[size_t{row} * p.from.stride + i];
    if (i < blocks) p.host_maxima[size_t{row} * blocks + i] = maxima[i];
  }
}

}  // namespace

KVASIR_BEGIN_KERNELS(kRowKernels)
KVASIR_KERNEL(normalize, NormalizeParams, 32 * NormalizeParams::kMaxWarps, 3, Normalize)
KVASIR_KERNEL(activate, ActivateParams, 32 * kRowWarps, 6, Activate)
KVASIR_KERNEL(finish_logits, LogitsParams, 32 * kRowWarps, 4, FinishLogits)
KVASIR_KERNEL(find_largest, LargestParams, 32 * kRowWarps, 4, FindLargest)
KVASIR_END_KERNELS

}  // namespace kvasir::gpu
