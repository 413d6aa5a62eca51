#include "model/draft/row_projection.h"

#include "model/scratch_layout.h"

namespace kvasir {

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

}  // namespace kvasir
