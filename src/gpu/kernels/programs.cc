// The kernels that run the row programs, and the scans of recurrent parts. Their logic is the CPU's
// own source (kernels/recurrent/state_site.h).
#include "gpu/kernels/activations.h"
#include "gpu/kernels/block_ops.h"
#include "gpu/program_params.h"

namespace kvasir::gpu {
namespace {

template <typename Program>
__device__ void RunProgram(const ProgramParams<Program>& p) {
  const uint32_t row = blockIdx.x, live_rows = *p.live_rows, first = blockIdx.y * p.block_columns;
  const ColumnRange own =
      ColumnRange{first, first + p.block_columns}.Within(0, p.program.columns());
  if (row >= live_rows) return;
  p.program.Run(BlockRowOps(), row, own);
  if (p.results == nullptr) return;
  for (uint32_t span = first / kSpanColumns + Warp(); span * kSpanColumns < own.end;
       span += WarpCount()) {
    const uint32_t column = span * kSpanColumns + Lane() * 8;
    const Eight x =
        column < own.end ? At<Eight>(p.results + size_t{row} * p.to.columns + column) : Eight{};
    WriteActivations(p.to, row, span, x, &At<float>(SharedMemory()) + Warp() * kRoomFloats);
  }
}

// For StateScan::ScanStrip. A lane has one column, since its sums run over the rows in order.
// With kIsFull, all strips have the largest size, and their loops have no branches.
template <UpdateRule kRule, bool kIsFull>
class WarpStrip {
 public:
  __device__ void Resize(uint32_t rows, uint32_t cols) {
    rows_ = kIsFull ? kMaxGpuKeyDim : rows;
    cols_ = kIsFull ? kMaxStripCols : cols;
    col_ = Lane() % cols_;  // With 16 columns, two lanes do the same.
  }

  __device__ void Replay(const float* from, const StripUpdates& updates, uint32_t tokens) {
    Fetch(staged().keys, updates.key, updates.stride, rows_, tokens);
    Fetch(staged().values, updates.update, updates.stride, cols_, tokens);
    const float decays = Lane() < tokens ? updates.decay[Lane() * updates.stride] : 0;
    if (from != nullptr) {
      from += col_;
      ForRows([&](uint32_t row) {
        cells_[row] = *from;
        from += cols_;
      });
    }
    Arrive();
    for (uint32_t t = 0; t < tokens; ++t) {
      const float decay = FromLane(decays, t), update = staged().values[t][col_];
      ForRows([&](uint32_t row) {
        cells_[row] = math::Updated(cells_[row], decay, Of(staged().keys[t], row), update);
      });
    }
    __syncwarp();
  }

  // As Advance of kernels/recurrent/recurrent.inl.
  __device__ void Advance(UpdateRule /*kRule*/, const StripUpdates& updates,
                          const StripInputs& inputs, uint32_t tokens, float* out,
                          size_t out_stride) {
    constexpr bool kDelta = kRule == UpdateRule::kDelta;
    Fetch(staged().keys, updates.key, updates.stride, rows_, tokens);
    Fetch(staged().queries, inputs.query, inputs.stride, rows_, tokens);
    Fetch(staged().values, inputs.value, inputs.stride, cols_, tokens);
    const float decays = Lane() < tokens ? updates.decay[Lane() * updates.stride] : 0;
    const float strengths = Lane() < tokens ? inputs.strength[Lane() * inputs.stride] : 0;
    Arrive();
    float recalled = 0;
    if (kDelta)
      ForRows(
          [&](uint32_t row) { recalled = fmaf(cells_[row], Of(staged().keys[0], row), recalled); });
    for (uint32_t t = 0; t < tokens; ++t) {
      const float decay = FromLane(decays, t), value = staged().values[t][col_];
      const float update = (kDelta ? value - decay * recalled : value) * FromLane(strengths, t);
      const uint32_t next = t + 1 < tokens ? t + 1 : t;
      float result = recalled = 0;
      ForRows([&](uint32_t row) {
        cells_[row] = math::Updated(cells_[row], decay, Of(staged().keys[t], row), update);
        result = fmaf(cells_[row], Of(staged().queries[t], row), result);
        if (kDelta) recalled = fmaf(cells_[row], Of(staged().keys[next], row), recalled);
      });
      if (Lane() >= cols_) continue;
      updates.update[t * updates.stride + col_] = update;
      out[t * out_stride + col_] = result;
    }
    __syncwarp();
  }

  __device__ void Settle() {
    ForRows([&](uint32_t row) { cells_[row] = math::Settled(cells_[row]); });
  }
  __device__ void Save(float* to) {
    if (Lane() >= cols_) return;
    to += col_;
    ForRows([&](uint32_t row) {
      *to = cells_[row];
      to += cols_;
    });
  }

 private:
  struct Staged {
    float keys[kUnitTokens][kMaxGpuKeyDim], queries[kUnitTokens][kMaxGpuKeyDim];
    float values[kUnitTokens][kMaxStripCols];
  };
  static_assert(sizeof(Staged) == ScanParams::kSharedBytes && kMaxGpuKeyDim <= 32 * 4);
  __device__ static Staged& staged() { return At<Staged>(SharedMemory()); }

  // Neighbouring rows share one load.
  __device__ static float Of(const float* values, uint32_t row) {
    const auto four = At<Vector<float, 4>>(values + row / 4 * 4);
    return four[static_cast<int>(row % 4)];
  }

  template <uint32_t kWidth>
  __device__ static void Fetch(float (&to)[kUnitTokens][kWidth], const float* from, size_t stride,
                               uint32_t width, uint32_t tokens) {
    for (uint32_t t = 0; t < tokens && Lane() * 4 < width; ++t)
      CopyAsync(&to[t][Lane() * 4], from + t * stride + Lane() * 4);
  }
  __device__ static void Arrive() {
    CommitCopies();
    WaitForCopies<0>();
    __syncwarp();
  }

  template <typename Visit>
  __device__ void ForRows(Visit visit) const {
#pragma unroll
    for (uint32_t row = 0; row < kMaxGpuKeyDim; ++row) {
      if (row / kStateStep * kStateStep < rows_) visit(row);
    }
  }

  float cells_[kMaxGpuKeyDim] = {};
  uint32_t rows_ = 0, cols_ = 0, col_ = 0;
};

template <UpdateRule kRule, bool kIsFull>
__device__ void Scan(const ScanParams& p) {
  if (blockIdx.y >= *p.live_sequences) return;
  const StateSequence own = p.scan.site.sequences[blockIdx.y];
  WarpStrip<kRule, kIsFull> strip;
  p.scan.ScanStrip(strip, own, blockIdx.x);
}

}  // namespace

#define PROGRAM(name, Program) \
  KVASIR_KERNEL(name, ProgramParams<Program>, 32 * kRowWarps, 4, RunProgram<Program>)

KVASIR_BEGIN_KERNELS(kProgramKernels)
PROGRAM(normalize_in_place, NormalizeInPlace)
PROGRAM(add_rows, AddRows)
PROGRAM(join_branches, JoinBranches)
PROGRAM(mix_layer_embeddings, MixLayerEmbeddings)
PROGRAM(convolve_delta, ConvolveDelta)
PROGRAM(finish_delta, FinishDelta)
PROGRAM(convolve_mamba, ConvolveMamba)
PROGRAM(finish_mamba, FinishMamba)
PROGRAM(gate_short, GateShort)
PROGRAM(convolve_short, ConvolveShort)
PROGRAM(finish_short, FinishShort)
KVASIR_KERNEL(scan_delta, ScanParams, 32, 8, Scan<UpdateRule::kDelta, true>)
KVASIR_KERNEL(scan_add, ScanParams, 32, 8, Scan<UpdateRule::kAdd, true>)
KVASIR_KERNEL(scan_delta_small, ScanParams, 32, 8, Scan<UpdateRule::kDelta, false>)
KVASIR_KERNEL(scan_add_small, ScanParams, 32, 8, Scan<UpdateRule::kAdd, false>)
KVASIR_END_KERNELS

}  // namespace kvasir::gpu
