#include "model/draft/row_projection.h"

#include "model/gpu/projection.h"
#include "model/scratch_layout.h"

namespace kvasir {

RowProjection::RowProjection() = default;
RowProjection::RowProjection(RowProjection&&) noexcept = default;
RowProjection& RowProjection::operator=(RowProjection&&) noexcept = default;
RowProjection::~RowProjection() = default;

StatusOr<RowProjection> RowProjection::Create(const GgufTensor& tensor, uint32_t max_rows) {
  RowProjection made;
  PackedMatrix& matrix = made.matrix_;
  matrix = {tensor.format, static_cast<uint32_t>(tensor.rows()),
            static_cast<uint32_t>(tensor.cols())};
  const auto lay_out = [&] {
    ScratchLayout scratch(made.buffer_.data(), /*alignment=*/64);
    matrix.bytes = scratch.Take<std::byte>(PackedBytes(matrix));
    made.inputs_ = scratch.Take<float>(size_t{max_rows} * matrix.cols);
    made.quantized_ = scratch.Take<std::byte>(ActivationBytes(max_rows, matrix.cols));
    made.results_ = scratch.Take<float>(size_t{max_rows} * matrix.rows);
    return scratch.used();
  };
  KV_ASSIGN_OR_RETURN(made.buffer_, HugeBuffer::Allocate(lay_out()));
  lay_out();
  PackPanels(matrix.format, tensor.bytes, matrix.rows, matrix.cols, 0, matrix.panel_count(),
             made.buffer_.bytes().first(PackedBytes(matrix)));
  return made;
}

Status RowProjection::MoveTo(gpu::Device& device, uint32_t max_rows) {
  KV_ASSIGN_OR_RETURN(gpu_, GpuProjection::Create(matrix_, /*sent=*/nullptr, max_rows, device));
  buffer_ = {};
  inputs_ = gpu_->inputs();
  results_ = gpu_->results();
  return OkStatus();
}

void RowProjection::ApplyOnGpu(uint32_t rows) const { gpu_->Apply(rows); }

}  // namespace kvasir
