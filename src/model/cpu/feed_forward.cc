#include "model/cpu/feed_forward.h"

#include <algorithm>
#include <cstring>
#include <span>
#include <utility>

#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

// Up to kSmallGateRows rows, a claim of gate and up may be up to kSmallGateCols columns wide.
constexpr size_t kSmallGateRows = 64;
constexpr size_t kSmallGateCols = 128;

// The panels of a matrix from `begin` on as a matrix of their own.
PackedMatrix PanelsFrom(const PackedMatrix& matrix, uint32_t begin) {
  PackedMatrix part = matrix;
  part.rows -= begin * kPanelRows;
  part.bytes += begin * PackedPanelBytes(matrix.format, matrix.cols);
  return part;
}

}  // namespace

CpuFeedForward::CpuFeedForward(const ModelConfig& config, const Weights& weights, CpuStep& step,
                               CpuStream& stream)
    : step_(step),
      stream_(stream),
      max_width_(config.Largest<FeedForward>(&FeedForward::width)),
      float_inputs_(weights.has_float_matrices()),
      own_(step.worker_count()) {}

void CpuFeedForward::LayOut(ScratchLayout& scratch) {
  const uint32_t rows = step_.limits().max_rows;
  activated_ = scratch.Take<float>(float_inputs_ ? size_t{rows} * max_width_ : 0);
  activated_q_ = scratch.Take<std::byte>(ActivationBytes(rows, max_width_));
}

void CpuFeedForward::LayOutWorker(int worker, ScratchLayout& scratch) {
  const size_t floats =
      std::max(size_t{step_.limits().max_rows} * kActivationBlock, kSmallGateRows * kSmallGateCols);
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.gate = scratch.Take<float>(floats);
  own.up = scratch.Take<float>(floats);
}

void CpuFeedForward::Run(int worker, const FeedForward& network, const BoundPart& part,
                         const Activations& input) {
  const uint32_t blocks = network.width / kActivationBlock;
  uint32_t grain = 1;
  if (input.rows <= kSmallGateRows) {
    const uint32_t claims = step_.worker_count() * 8;
    grain = std::clamp(blocks / claims, 1u, uint32_t{kSmallGateCols / kActivationBlock});
  }
  const uint32_t units = blocks * RowBlocks(input.rows, input.cols);
  step_.team().ClaimNear(worker, units, grain, [&](uint32_t begin, uint32_t end) {
    ForRowBlocks(blocks, begin, end, [&](uint32_t row_block, uint32_t from, uint32_t to) {
      GateUp(worker, network, part, input, {row_block, from, to});
    });
  });
  step_.EndPhase(worker, StepPhase::kGateUp);
  stream_.AddProduct(worker, StepPhase::kDown, part.matrix(FeedForward::kDown), Activated(network));
}

// Blocks of 32 columns of the activation, each from two panels of gate and the same two of up:
// products, activation and quantization while all of it is in the nearest cache.
void CpuFeedForward::GateUp(int worker, const FeedForward& network, const BoundPart& part,
                            const Activations& input, Claim claim) {
  constexpr uint32_t kPanels = kActivationBlock / kPanelRows;
  const WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  const Activations output = Activated(network);
  const uint32_t width = (claim.end - claim.begin) * kActivationBlock;
  const uint32_t panels = (claim.end - claim.begin) * kPanels;
  for (const auto& [role, out] :
       {std::pair(FeedForward::kGate, own.gate), {FeedForward::kUp, own.up}}) {
    const PackedMatrix& matrix = part.matrix(role);
    MatMulRowBlock(PanelsFrom(matrix, claim.begin * kPanels), input, claim.row_block, 0, panels,
                   Store::kAssign, out, width);
    if (claim.row_block == 0) {
      step_.moved(worker).weights += panels * PackedPanelBytes(matrix.format, matrix.cols);
    }
  }
  const uint32_t first_row = RowBlockStart(input, claim.row_block);
  const uint32_t end_row = RowBlockStart(input, claim.row_block + 1);
  // Rows of the worker's buffers lie one behind the other; so many at once stay in the L1.
  constexpr uint32_t kRows = 32;
  for (uint32_t row = first_row; row < end_row; row += kRows) {
    const uint32_t row_end = std::min(row + kRows, end_row);
    const std::span<float> gate(RowOf(own.gate, row, width), size_t{row_end - row} * width);
    GatedActivation(network.activation, gate, {RowOf(own.up, row, width), gate.size()}, gate);
    QuantizeRows(gate.data(), width, width, row, row_end, claim.begin, output);
  }
  for (uint32_t row = first_row; float_inputs_ && row < end_row; ++row) {
    std::memcpy(RowOf(activated_, row, network.width) + claim.begin * kActivationBlock,
                RowOf(own.gate, row, width), width * sizeof(float));
  }
}

}  // namespace kvasir
