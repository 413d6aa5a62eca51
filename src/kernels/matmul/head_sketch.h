// HeadSketch: a smaller copy of an output head that bounds every logit from above.
//
// The largest logits can be found without reading all rows of the head: a row whose upper bound is
// below enough computed logits is not among them. The sketch stores a smaller copy s of each row w,
// and bounds the difference r = w - s with the Cauchy-Schwarz inequality, block by block:
//   w.a = s.a' + r.a' + w.(a - a') <= s.a' + sum_b |r_b| |a'_b| + |w| |a - a'|
// where a is what the head multiplies (floats or their int8 form) and a' its requantized form. The
// bound is proven, not estimated: norms are rounded up, and the last term includes the rounding of
// both float computations. The bounds only decide which rows are read; their logits are computed from
// the head itself (model/cpu/head_scan.h).
//
// Columns are taken in falling order of the weight that the final norm gives them: activations are
// large there, so the first 64 columns are kept at 8 bits (Q8_0), the others at 4, 5 or 8. The norms
// are a third matrix (Q4_1, rounded up) that is multiplied by the norms of a': three products of
// kernels/matmul/matmul.h add up to the bound, on every instruction set with the same bits.
// docs/dev/HEAD.md has the reasons. Thread: immutable once built.
#ifndef KVASIR_KERNELS_MATMUL_HEAD_SKETCH_H_
#define KVASIR_KERNELS_MATMUL_HEAD_SKETCH_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {

class HeadSketch {
 public:
  // Whether a head of this kind can have one: Q6_K or more bits, 128 to 4096 columns.
  static bool Suits(WeightFormat format, uint32_t cols);
  // What bytes() will be. REQUIRES: Suits(format, cols).
  static size_t BytesFor(WeightFormat format, uint32_t rows, uint32_t cols);

  // Memory for the sketch of a head in file form [rows, cols], and the order of its columns by
  // |channel_weights| [cols]. Looks at a sample of the rows only. kResourceExhausted without
  // memory. REQUIRES: Suits(format, cols), file.size() == rows * FileRowBytes(format, cols).
  static StatusOr<HeadSketch> Create(WeightFormat format, std::span<const std::byte> file,
                                     uint32_t rows, uint32_t cols,
                                     std::span<const float> channel_weights);

  // Builds panels [panel_begin, panel_end). False: a row has values that no bound can be given for
  // (not finite, or of wild range) and the sketch is useless. Disjoint ranges may run on several
  // threads.
  bool BuildPanels(std::span<const std::byte> file, uint32_t panel_begin, uint32_t panel_end);

  uint32_t panel_count() const { return fine_.panel_count(); }
  size_t panel_bytes() const {
    return panel_bytes_;
  }  // Bytes that are read for the bounds of a panel.
  size_t bytes() const { return buffer_.size(); }
  // For placing the panels on NUMA nodes before they are built.
  std::span<std::byte> memory() { return buffer_.bytes(); }
  std::array<PackedMatrix, 3> matrices() const { return {fine_, coarse_, norms_}; }

  // Bytes of the prepared form of up to `rows` activation rows.
  size_t PreparedBytes(uint32_t rows) const;

  // Prepares row `row` of `rows` from h [cols], the same floats that QuantizeRow is given for the
  // head. `prepared` is 64-byte aligned. False: no bound holds for this row (not finite, tiny or
  // huge); what BoundPanels writes for it then means nothing. Rows are independent.
  bool PrepareRow(std::span<const float> h, uint32_t row, uint32_t rows, std::byte* prepared) const;

  // out[r * out_stride + o] >= the logit that MatMulPanels computes from the head, for the o of the
  // panels, o < rows of the head.
  void BoundPanels(uint32_t rows, const std::byte* prepared, uint32_t panel_begin,
                   uint32_t panel_end, float* out, size_t out_stride) const;

 private:
  static constexpr uint32_t kFineColumns = 64;
  static constexpr uint32_t kSlots = 32;       // Columns of the norms' matrix:
  static constexpr uint32_t kGroups = 30;      // |r_b| of up to 30 groups of 32-blocks,
  static constexpr uint32_t kFineNorm = 30;    // |w| of the fine columns,
  static constexpr uint32_t kCoarseNorm = 31;  // and of the others.
  using Norms = std::array<float, kSlots>;
  struct Row;

  HeadSketch(WeightFormat format, uint32_t rows, uint32_t cols);  // Only the shapes.
  Activations Part(const PackedMatrix& matrix, uint32_t rows, std::byte* prepared) const;
  void TakeRow(const std::byte* file_row, Row* row) const;
  uint32_t GroupOf(uint32_t block) const { return block / group_blocks_; }
  void MeasureSample(std::span<const std::byte> file);

  WeightFormat head_format_ = WeightFormat::kQ8_0;
  HugeBuffer buffer_;
  PackedMatrix fine_;    // [rows, 64] Q8_0
  PackedMatrix coarse_;  // [rows, cols - 64] Q4_0, Q5_0 or Q8_0
  PackedMatrix norms_;   // [rows, 32] Q4_1
  size_t panel_bytes_ = 0;
  uint32_t rows_ = 0;
  uint32_t cols_ = 0;
  uint32_t group_blocks_ = 1;
  std::vector<uint32_t> order_;  // [cols] the head's column at each place of the sketch
  Norms typical_{};  // Mean norm of each slot in a sample; norms are stored relative to it.
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_MATMUL_HEAD_SKETCH_H_
