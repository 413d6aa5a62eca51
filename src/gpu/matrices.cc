#include "gpu/matrices.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir::gpu {
namespace {

size_t Aligned(size_t bytes) { return (bytes + kAlignment - 1) / kAlignment * kAlignment; }

size_t CodeBytes(const Matrix& matrix) {
  return Aligned(size_t{matrix.slabs} * matrix.panels * SlabShapeOf(matrix.format).code_bytes);
}

Kernel<RepackParams> RepackKernel(Device& device, WeightFormat format) {
  return device.Require<RepackParams>(fmt::format("repack_{}", TraitsOf(format).name));
}

}  // namespace

Matrix StackOf(std::span<const PackedMatrix> parts, std::byte* memory) {
  Matrix matrix = {.columns = parts[0].cols,
                   .slabs = SlabCount(parts[0].format, parts[0].cols),
                   .format = parts[0].format};
  for (const PackedMatrix& part : parts) matrix.panels += part.panel_count();
  if (memory == nullptr) return matrix;
  matrix.codes = reinterpret_cast<uint8_t*>(memory);
  matrix.scales = matrix.codes + CodeBytes(matrix);
  return matrix;
}

size_t MatrixBytes(const Matrix& matrix) {
  return CodeBytes(matrix) +
         Aligned(size_t{matrix.slabs} * matrix.panels * SlabShapeOf(matrix.format).scale_bytes);
}

StatusOr<MatrixSender> MatrixSender::Create(Device& device, std::span<const WeightFormat> formats) {
  for (const WeightFormat format : formats) RepackKernel(device, format);
  KV_RETURN_IF_ERROR(device.CompileKernels());
  MatrixSender sender(device);
  KV_ASSIGN_OR_RETURN(sender.buffer_, device.Allocate(kBufferBytes));
  return sender;
}

void MatrixSender::Send(std::span<const PackedMatrix> parts, const Matrix& to) {
  constexpr size_t kMaxPanels = 65535;  // In one launch.
  const Kernel<RepackParams> repack = RepackKernel(*device_, to.format);
  RepackParams params = {reinterpret_cast<const uint8_t*>(buffer_.data()),
                         PackedPanelBytes(to.format, to.columns), to, 0};
  const auto at_once =
      static_cast<uint32_t>(std::min(kBufferBytes / params.panel_bytes, kMaxPanels));
  KV_CHECK_GT(at_once, 0u);
  for (const PackedMatrix& part : parts) {
    KV_CHECK(part.book == CodeBook::kNone);
    for (uint32_t first = 0; first < part.panel_count(); first += at_once) {
      const uint32_t count = std::min(at_once, part.panel_count() - first);
      device_->Copy(buffer_.data(), part.bytes + first * params.panel_bytes,
                    count * params.panel_bytes);
      device_->Launch(repack, {to.slabs, count, 1, 0}, params);
      params.first_panel += count;
    }
  }
}

Kernel<EmbedParams> EmbedKernel(Device& device, WeightFormat format) {
  return device.Require<EmbedParams>(fmt::format("embed_{}", TraitsOf(format).name));
}

RowTileBytes RowTileBytesOf(WeightFormat format, uint32_t rows, uint32_t columns) {
  const SlabShape shape = SlabShapeOf(format);
  // Kernels write 256 columns at a time.
  const size_t slabs =
      std::max(SlabCount(format, columns), RoundUp(columns, kSpanColumns) / shape.columns);
  const size_t tiles = slabs * DivideUp(rows, shape.tile_rows);
  return {tiles * kTileBytes, tiles * shape.tile_scale_bytes};
}

RowTiles& TilesFor(InputForm form, Activations& activations) {
  if (form == InputForm::kFloats) return activations.floats;
  return form == InputForm::kBlocks ? activations.blocks : activations.rotated;
}

}  // namespace kvasir::gpu
