#include "model/gpu/projection.h"

#include "gpu/matrices.h"
#include "model/scratch_layout.h"

namespace kvasir {

GpuProjection::GpuProjection(gpu::Device& device, WeightFormat format, uint32_t max_rows)
    : device_(device),
      products_(device, format, max_rows),
      convert_(device.Require<gpu::NormalizeParams>("normalize")) {}

StatusOr<std::unique_ptr<GpuProjection>> GpuProjection::Create(const PackedMatrix& matrix,
                                                               const gpu::Matrix* sent,
                                                               uint32_t max_rows,
                                                               gpu::Device& device) {
  std::unique_ptr<GpuProjection> made(new GpuProjection(device, matrix.format, max_rows));
  const std::span<const PackedMatrix> parts(&matrix, 1);
  const size_t inputs = size_t{max_rows} * matrix.cols,
               results = size_t{max_rows} * matrix.panel_count() * kPanelRows;
  const auto lay_out = [&](std::byte* base) {
    ScratchLayout layout(base, gpu::kAlignment);
    made->matrix_ = sent != nullptr ? *sent
                                    : gpu::StackOf(parts, layout.Take<std::byte>(gpu::MatrixBytes(
                                                              gpu::StackOf(parts, nullptr))));
    const gpu::RowTileBytes bytes = gpu::RowTileBytesOf(matrix.format, max_rows, matrix.cols);
    gpu::TilesFor(InputFormOf(matrix.format), made->x_) = {layout.Take<uint8_t>(bytes.codes),
                                                           layout.Take<uint8_t>(bytes.scales)};
    made->inputs_ = layout.Take<float>(inputs);
    made->results_ = layout.Take<float>(results);
    return layout.used() + gpu::kSlackBytes;
  };
  KV_ASSIGN_OR_RETURN(made->memory_, device.Allocate(lay_out(nullptr)));
  lay_out(made->memory_.data());
  KV_ASSIGN_OR_RETURN(made->host_inputs_, device.AllocateOnHost(inputs * sizeof(float)));
  KV_ASSIGN_OR_RETURN(made->host_results_, device.AllocateOnHost(results * sizeof(float)));
  KV_ASSIGN_OR_RETURN(gpu::MatrixSender sender,
                      gpu::MatrixSender::Create(device, {&matrix.format, 1}));
  if (sent == nullptr) sender.Send(parts, made->matrix_);
  device.Synchronize();
  return made;
}

void GpuProjection::Apply(uint32_t rows) {
  x_.rows = rows;
  x_.columns = matrix_.columns;
  device_.Copy(inputs_, inputs(), sizeof(float) * rows * matrix_.columns);
  gpu::NormalizeParams params = {};  // Without a norm, it only converts the rows.
  params.x = inputs_;
  params.to = x_;
  params.scale = 1;
  device_.Launch(convert_, {rows, 1, params.warps(), params.shared_bytes()}, params);
  products_.Launch(products_.Choose(matrix_, rows), matrix_, x_, results_, stride());
  device_.Copy(results(), results_, sizeof(float) * rows * stride());
  device_.Synchronize();
}

}  // namespace kvasir
