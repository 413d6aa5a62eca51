// The kernels that work row by row: norms, activations and logits. Their arithmetic is that of
// kernels/rows/row_ops.inl.
#include "gpu/kernels/activations.h"
#include "gpu/kernels/logits.h"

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
__device__ float SharedInverseRms(const float* row, uint32_t columns, float epsilon,
                                  float* result) {
  __syncthreads();
  if (Warp() == 0) {
    const float factor = InverseRms(row, columns, epsilon);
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

// Leaves the sum of a row in `row`, which is shared memory.
__device__ void AddBranch(const NormalizeParams& p, uint32_t source, float* row, float* result) {
  const Branch& branch = p.branch;
  const uint32_t columns = p.to.columns;
  const auto own_branch = [&](uint32_t column) {
    const Eight product = At<Eight>(
        branch.rows + size_t{branch.is_gathered ? source : blockIdx.x} * columns + column);
    return branch.bias == nullptr ? product : product + At<Eight>(branch.bias + column);
  };
  float factor = 0;
  if (branch.norm != nullptr) {
    ForOwnSpans(columns, [&](uint32_t, uint32_t column) {
      if (column < columns) At<Eight>(row + column) = own_branch(column);
    });
    factor = SharedInverseRms(row, columns, branch.epsilon, result);
  }
  ForOwnSpans(columns, [&](uint32_t, uint32_t column) {
    if (column >= columns) return;
    Eight sum = At<Eight>(p.x + size_t{source} * columns + column);
    if (branch.rows != nullptr) {
      Eight added = own_branch(column);
      if (branch.norm != nullptr)
        added = Normalized(added, factor, At<Eight>(branch.norm + column));
      sum = sum + added * branch.scale;
      if (branch.late_bias != nullptr) sum = sum + At<Eight>(branch.late_bias + column);
      if (branch.sum_scale != nullptr) sum = sum * *branch.sum_scale;
      At<Eight>(p.sum + size_t{blockIdx.x} * columns + column) = sum;
    }
    At<Eight>(row + column) = sum;
  });
}

__device__ void Normalize(const NormalizeParams& p) {
  const uint32_t columns = p.to.columns;
  float* const row = &At<float>(SharedMemory());
  float* const rooms = row + columns;
  float* const result = rooms + WarpCount() * kRoomFloats;
  const uint32_t source = p.sources == nullptr ? blockIdx.x : p.sources[blockIdx.x];
  if (source == kNoRow) return;
  AddBranch(p, source, row, result);
  const float factor = p.norm == nullptr ? 1 : SharedInverseRms(row, columns, p.epsilon, result);
  ForOwnSpans(columns, [&](uint32_t span, uint32_t column) {
    Eight normed = {};
    if (column < columns) {
      normed = At<Eight>(row + column);
      if (p.norm != nullptr) normed = Normalized(normed, factor, At<Eight>(p.norm + column));
      if (p.hidden != nullptr) At<Eight>(p.hidden + size_t{blockIdx.x} * columns + column) = normed;
      normed = normed * p.scale;
    }
    WriteActivations(p.to, blockIdx.x, span, normed, rooms + Warp() * kRoomFloats);
  });
}

__device__ Eight Activated(const ActivateParams& p, Eight gates, const Eight& ups) {
  const auto apply = [&](auto gated) {
#pragma unroll
    for (int i = 0; i < 8; ++i) gates[i] = gated(gates[i], ups[i]);
    return gates;
  };
  if (p.gate_cap != 0) {
    return apply([&](float g, float u) {
      return Capped(g, p.gate_cap) * math::SigmoidGated(g, Capped(u, p.up_cap));
    });
  }
  switch (p.activation) {
    case Activation::kSilu:
      return apply(math::SiluGated);
    case Activation::kGeluTanh:
      return apply(math::GeluGated);
    case Activation::kClampedSilu:
      return apply(math::ClampedSiluGated);
    case Activation::kSquaredRelu:
      break;
  }
  return apply([](float, float u) { return math::SquaredRelu(u); });
}

__device__ void Activate(const ActivateParams& p) {
  // Neighbouring rows share the cache lines of their tile, so they are neighbouring warps.
  const uint32_t item = blockIdx.x * kRowWarps + Warp(), columns = p.to.columns;
  const uint32_t row = item % p.to.rows, span = item / p.to.rows;
  const uint32_t up_row = p.up_rows == nullptr ? row : p.up_rows[row];
  const uint32_t expert = p.experts == nullptr ? 0 : p.experts[row];
  if (span * kSpanColumns >= columns || up_row == kNoRow || expert == kNoRow) return;
  const uint32_t column = span * kSpanColumns + Lane() * 8;
  const auto adjusted = [&](Eight product, const float* biases) {
    if (p.scales != nullptr) product = product * p.scales[expert];
    return biases == nullptr ? product
                             : product + At<Eight>(biases + size_t{expert} * columns + column);
  };
  Eight x = {};
  if (column < columns) {
    const Eight gates = At<Eight>(p.gates + size_t{row} * p.gate_stride + column);
    const Eight ups = At<Eight>(p.ups + size_t{up_row} * p.up_stride + column);
    x = Activated(p, adjusted(gates, p.gate_biases), adjusted(ups, p.up_biases));
  }
  WriteActivations(p.to, row, span, x, &At<float>(SharedMemory()) + Warp() * kRoomFloats);
}

__device__ void PatchInput(const PatchParams& p) {
  const WordRun run = p.runs[blockIdx.x];
  for (uint32_t i = Lane(); i < run.count; i += 32) p.input[run.to + i] = p.input[run.from + i];
}

}  // namespace

KVASIR_BEGIN_KERNELS(kRowKernels)
KVASIR_KERNEL(normalize, NormalizeParams, 32 * NormalizeParams::kMaxWarps, 2, Normalize)
KVASIR_KERNEL(activate, ActivateParams, 32 * kRowWarps, 5, Activate)
KVASIR_KERNEL(patch_input, PatchParams, 32, 1, PatchInput)
KVASIR_KERNEL(finish_logits, LogitsParams, 32 * kRowWarps, 4, FinishLogits)
KVASIR_KERNEL(list_best, ListParams, 32 * kRowWarps, 4, ListBest)
KVASIR_END_KERNELS

}  // namespace kvasir::gpu
