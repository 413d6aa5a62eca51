// RowProjection: one matrix outside the layers, with room for its inputs and results.
// Thread: one; Apply uses workers inside, and allocates nothing.
#ifndef KVASIR_MODEL_DRAFT_ROW_PROJECTION_H_
#define KVASIR_MODEL_DRAFT_ROW_PROJECTION_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "gguf/file.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {

class RowProjection {
 public:
  // Repacks `tensor`. kResourceExhausted without memory.
  static StatusOr<RowProjection> Create(const GgufTensor& tensor, uint32_t max_rows);

  // Multiplies `rows` rows. A worker calls fill(row, input) to get each of them.
  template <typename Fill>
  void Apply(WorkerTeam& team, uint32_t rows, const Fill& fill) const {
    const Activations input = {rows, matrix_.cols, inputs_, quantized_};
    team.RunElastic([&](int) {
      team.For(rows, 16, [&](uint32_t begin, uint32_t end) {
        for (uint32_t row = begin; row < end; ++row) {
          const std::span<float> values(inputs_ + size_t{row} * matrix_.cols, matrix_.cols);
          fill(row, values);
          QuantizeRow(values, row, input);
        }
      });
      const uint32_t panels = matrix_.panel_count();
      team.For(panels, PanelGrain(matrix_.format, panels, rows, team.elastic_count()),
               [&](uint32_t begin, uint32_t end) {
                 MatMulPanels(matrix_, input, begin, end, Store::kAssign, results_, matrix_.rows);
               });
    });
  }

  std::span<const float> results(size_t first_row, size_t rows) const {
    return {results_ + first_row * matrix_.rows, rows * matrix_.rows};
  }

 private:
  HugeBuffer buffer_;  // Everything below points into it.
  PackedMatrix matrix_;
  float* inputs_ = nullptr;
  std::byte* quantized_ = nullptr;
  float* results_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DRAFT_ROW_PROJECTION_H_
