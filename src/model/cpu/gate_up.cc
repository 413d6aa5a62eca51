#include "model/cpu/gate_up.h"

#include <algorithm>
#include <cstring>

#include "kernels/recurrent/recurrent.h"
#include "model/cpu/step.h"

namespace kvasir {
namespace {

// Up to kSmallGateRows rows, a piece may have kSmallGateBlocks blocks of columns; otherwise one.
constexpr uint32_t kSmallGateRows = 64;
constexpr uint32_t kSmallGateBlocks = 4;

uint32_t MaxPieceBlocks(uint32_t rows) { return rows <= kSmallGateRows ? kSmallGateBlocks : 1; }

void ActivateInGate(const CpuGateUp::Network& network, std::span<float> gate, std::span<float> up) {
  if (network.gate_cap == 0.0f) return GatedActivation(network.activation, gate, up, gate);
  SoftCap(up, network.up_cap);
  SigmoidGate(up, gate);
  SoftCap(gate, network.gate_cap);
  MultiplyBy(gate, up);
}

}  // namespace

uint32_t CpuGateUp::BlocksPerTask(uint32_t blocks, uint32_t rows, uint32_t workers) {
  return std::clamp(blocks / (workers * 8), 1u, MaxPieceBlocks(rows));
}

void CpuGateUp::LayOut(uint32_t max_rows, ScratchLayout& scratch) {
  const size_t blocks = std::max(max_rows, kSmallGateRows * kSmallGateBlocks);
  gate_ = scratch.Take<float>(blocks * kActivationBlock);
  up_ = scratch.Take<float>(blocks * kActivationBlock);
}

size_t CpuGateUp::Compute(const Network& network, const Activations& input, Task task,
                          const Activations& output, float* floats) const {
  const uint32_t step = MaxPieceBlocks(input.rows);
  size_t adapter_bytes = 0;
  for (uint32_t begin = task.begin; begin < task.end; begin += step) {
    const Task piece = {task.row_block, begin, std::min(begin + step, task.end)};
    adapter_bytes += ComputePiece(network, input, piece, output, floats);
  }
  size_t panel_bytes = PackedPanelBytes(network.up);
  if (HasGate(network.activation)) panel_bytes += PackedPanelBytes(network.gate);
  return adapter_bytes + panel_bytes * (task.end - task.begin) * (kActivationBlock / kPanelRows);
}

size_t CpuGateUp::ComputePiece(const Network& network, const Activations& input, Task piece,
                               const Activations& output, float* floats) const {
  const uint32_t first_col = piece.begin * kActivationBlock;
  const uint32_t width = (piece.end - piece.begin) * kActivationBlock;
  const uint32_t first_row = RowBlockStart(input, piece.row_block);
  const uint32_t end_row = RowBlockStart(input, piece.row_block + 1);
  const auto multiply = [&](const PackedMatrix& matrix, std::span<const float> bias, float* out) {
    MatMulRowBlock(MatrixRows(matrix, first_col, matrix.rows - first_col), input, piece.row_block,
                   0, width / kPanelRows, Store::kAssign, out, width);
    if (network.scale != 1.0f) {
      Scale({RowOf(out, first_row, width), size_t{end_row - first_row} * width}, network.scale);
    }
    for (uint32_t row = first_row; !bias.empty() && row < end_row; ++row) {
      Add({RowOf(out, row, width), width}, bias.subspan(first_col, width));
    }
  };
  if (HasGate(network.activation)) multiply(network.gate, network.gate_bias, gate_);
  multiply(network.up, network.up_bias, up_);
  size_t adapter_bytes = 0;
  if (const CpuAdapters* const adapters = network.adapters) {
    const Slice rows = {first_row, end_row};
    const Slice panels = {first_col / kPanelRows, (first_col + width) / kPanelRows};
    adapter_bytes = adapters->Expand(0, network.gate, rows, panels, gate_, width);
    adapter_bytes += adapters->Expand(1, network.up, rows, panels, up_, width);
  }
  // Rows of the buffers lie one behind the other; so many at once stay in the L1.
  constexpr uint32_t kRows = 32;
  for (uint32_t row = first_row; row < end_row; row += kRows) {
    const uint32_t row_end = std::min(row + kRows, end_row);
    const std::span<float> gate(RowOf(gate_, row, width), size_t{row_end - row} * width);
    ActivateInGate(network, gate, {RowOf(up_, row, width), gate.size()});
    if (output.quantized == nullptr) continue;
    QuantizeRows(gate.data(), width, width, row, row_end, piece.begin, output);
  }
  for (uint32_t row = first_row; floats != nullptr && row < end_row; ++row) {
    std::memcpy(RowOf(floats, row, output.cols) + first_col, RowOf(gate_, row, width),
                width * sizeof(float));
  }
  return adapter_bytes;
}

}  // namespace kvasir
