// RowProjection: one matrix outside the layers, with room for its inputs and results.
// Thread: one; Apply uses workers inside, and allocates nothing.
#ifndef KVASIR_MODEL_DRAFT_ROW_PROJECTION_H_
#define KVASIR_MODEL_DRAFT_ROW_PROJECTION_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "gguf/file.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {

namespace gpu {
class Device;
}
class GpuProjection;

class RowProjection {
 public:
  RowProjection(RowProjection&&) noexcept;
  RowProjection& operator=(RowProjection&&) noexcept;
  ~RowProjection();

  // Repacks `tensor`. kResourceExhausted without memory.
  static StatusOr<RowProjection> Create(const GgufTensor& tensor, uint32_t max_rows);

  // From now on `device` multiplies, which must outlive this object.
  Status MoveTo(gpu::Device& device, uint32_t max_rows);

  // Multiplies `rows` rows. A worker calls fill(row, input) to get each of them.
  template <typename Fill>
  void Apply(WorkerTeam& team, uint32_t rows, const Fill& fill) const {
    const Activations input = {rows, matrix_.cols, inputs_, quantized_};
    team.RunElastic([&](int) {
      team.For(rows, 16, [&](uint32_t begin, uint32_t end) {
        for (uint32_t row = begin; row < end; ++row) {
          const std::span<float> values(inputs_ + size_t{row} * matrix_.cols, matrix_.cols);
          fill(row, values);
          if (gpu_ == nullptr) QuantizeRow(values, row, input);
        }
      });
      if (gpu_ != nullptr) return;
      const uint32_t panels = matrix_.panel_count();
      team.For(panels, PanelGrain(matrix_.format, panels, rows, team.elastic_count()),
               [&](uint32_t begin, uint32_t end) {
                 MatMulPanels(matrix_, input, begin, end, Store::kAssign, results_, matrix_.rows);
               });
    });
    if (gpu_ != nullptr) ApplyOnGpu(rows);
  }

  std::span<const float> results(size_t first_row, size_t rows) const {
    return {results_ + first_row * matrix_.rows, rows * matrix_.rows};
  }

 private:
  RowProjection();
  void ApplyOnGpu(uint32_t rows) const;

  std::unique_ptr<GpuProjection> gpu_;  // If it is set, it has the inputs and the results.
  HugeBuffer buffer_;                   // Otherwise everything below points into this.
  PackedMatrix matrix_;
  float* inputs_ = nullptr;
  std::byte* quantized_ = nullptr;
  float* results_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DRAFT_ROW_PROJECTION_H_
