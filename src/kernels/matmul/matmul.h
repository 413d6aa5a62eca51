// MatMul: activations [rows, cols] times a repacked weight matrix [out_rows, cols] transposed.
//   out[r][o] = sum_k w[o][k] * x[r][k]
//
// Weights are repacked once at load into panels of 16 output rows, k in groups of 4, each panel one
// linear stream (matmul/layout.h). Quantized formats multiply int8
// activations with one f32 scale per 32 values; unquantized weights multiply the float activations.
// R8 multiplies rotated activations, and has its own layout and order of sums (rotated/rotated.h).
//
// Numerics: one accumulation order per output, 32-blocks of k in order, in one lane, with the
// integer part exact. A result depends on the weights' row and the activation row only: not on the
// other rows, the tile, the range of panels asked for, the thread or the instruction set. Bit for
// bit. Accuracy: against double arithmetic on the same int8 activations, max |error| / max |out| <=
// 1e-6. Thread: pure functions; several threads can compute different panels. More: docs/dev/COMPUTE.md.
#ifndef KVASIR_KERNELS_MATMUL_MATMUL_H_
#define KVASIR_KERNELS_MATMUL_MATMUL_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/weights/format.h"

namespace kvasir {

inline constexpr uint32_t kPanelRows = 16;  // Output rows of a panel; zeros fill up the last one.

inline constexpr uint32_t kFloatColumnStep =
    4;  // Float weights have a multiple of so many columns.

// The formats of files whose panels can stay compact: they then hold indices into this code book.
// That saves memory and costs arithmetic, but changes no bit (matmul/compact.h).
enum class CodeBook : uint8_t { kNone, kIq1S, kIq1M, kIq2Xxs, kIq2Xs, kIq2S, kIq3Xxs, kIq3S };
struct NarrowFormat;
// For a tensor in `format`, which was widened from `narrow` unless that is null.
CodeBook CodeBookOf(WeightFormat format, const NarrowFormat* narrow);

// A view of one repacked matrix. The bytes are 64-byte aligned and owned elsewhere
// (model/weights.h).
struct PackedMatrix {
  WeightFormat format = WeightFormat::kF32;
  uint32_t rows = 0;  // Output features.
  uint32_t cols = 0;  // Input features; a multiple of the format's block_values.
  const std::byte* bytes = nullptr;
  CodeBook book = CodeBook::kNone;  // Otherwise the panels are compact.

  uint32_t panel_count() const { return (rows + kPanelRows - 1) / kPanelRows; }
};

// Bytes of one panel, a multiple of 64; a matrix takes panel_count() of them.
size_t PackedPanelBytes(WeightFormat format, uint32_t cols);
size_t PackedPanelBytes(const PackedMatrix& matrix);  // These may be compact.
size_t PackedBytes(const PackedMatrix& matrix);

// Rows [first_row, first_row + rows) as a matrix of their own, such as one expert.
// REQUIRES: they lie within the matrix, and first_row is a multiple of kPanelRows.
PackedMatrix MatrixRows(const PackedMatrix& matrix, uint32_t first_row, uint32_t rows);

// Prefetches the beginning of a small matrix that is multiplied next. A product prefetches the rest.
void PrefetchMatrix(const PackedMatrix& matrix);

// Repacks panels [panel_begin, panel_end) of a file-form matrix. `file` holds all rows, contiguous;
// `packed` is the whole packed matrix. Disjoint ranges may run on several threads.
// REQUIRES: file.size() == rows * FileRowBytes, packed.size() == panel_count * PackedPanelBytes.
void PackPanels(WeightFormat format, std::span<const std::byte> file, uint32_t rows, uint32_t cols,
                uint32_t panel_begin, uint32_t panel_end, std::span<std::byte> packed);

// Repacks all rows of `file` with the format, columns and code book of `shape`. REQUIRES: as above.
void PackPanels(const PackedMatrix& shape, std::span<const std::byte> file,
                std::span<std::byte> packed);

// Row `row` as floats, equal to DequantizeRow of the file's row: the embedding lookup.
// REQUIRES: row < matrix.rows, out.size() == matrix.cols.
void UnpackRow(const PackedMatrix& matrix, uint32_t row, std::span<float> out);

// The activations of matrix products, in each InputForm that their weights need; the others may be null.
// The caller owns the memory. ActivationBytes(rows, cols) bytes are enough for either int8 form, and
// for any smaller shape too.
struct Activations {
  uint32_t rows = 0;
  uint32_t cols = 0;               // REQUIRES: a multiple of 32, except for float weights.
  const float* values = nullptr;   // [rows][cols]
  std::byte* quantized = nullptr;  // int8 in blocks of 32; 64-byte aligned.
  std::byte* rotated =
      nullptr;  // Likewise, for R8. If null, each of its products rotates `values`.

  // For rows that only one matrix reads: `quantized` holds the int8 form that the matrix needs.
  Activations OnlyFor(const PackedMatrix& matrix) const {
    if (matrix.format != WeightFormat::kR8) return *this;
    return {rows, cols, values, nullptr, quantized};
  }
};
size_t ActivationBytes(uint32_t rows, uint32_t cols);

// Quantizes activation row `row` from x [cols] into its place in `activations`. 32 values share the
// scale max|x| / 127; halves are rounded to even. Rows can be quantized by any threads in any order. A block below 2^-100 counts as zero. A NaN, an infinity or a magnitude of 2^111 and more
// makes every output of its row NaN (quantized formats), never a fault. The product must be given
// the same rows and cols. Fills both `quantized` and `rotated`, unless they are null.
void QuantizeRow(std::span<const float> x, uint32_t row, const Activations& activations);

// The same for `quantized` only, and the 32-blocks from `first_block` on: x [a multiple of 32]. Disjoint
// ranges of a row may be filled by different threads; the bits are those of QuantizeRow.
inline constexpr uint32_t kActivationBlock = 32;  // Values that share a scale.
void QuantizeBlocks(std::span<const float> x, uint32_t row, uint32_t first_block,
                    const Activations& activations);

// QuantizeBlocks of rows [row_begin, row_end), `cols` values of each, which begin at
// x + (row - row_begin) * x_stride.
void QuantizeRows(const float* x, size_t x_stride, uint32_t cols, uint32_t row_begin,
                  uint32_t row_end, uint32_t first_block, const Activations& activations);

// QuantizeRow for `rotated` only, and the columns from `first_col` on.
// REQUIRES: they begin at a multiple of kRotationCols, and end at one or with the row.
inline constexpr uint32_t kRotationCols = 256;
void RotateColumns(std::span<const float> x, uint32_t row, uint32_t first_col,
                   const Activations& activations);

// Copies some rows of `from`, so that the three buffers are Activations of rows.size() rows.
// A form whose buffer is null is not read.
void GatherRows(const Activations& from, std::span<const uint32_t> rows, float* values,
                std::byte* quantized, std::byte* rotated);

enum class Store : uint8_t {
  kAssign,  // out = result
  kAdd,     // out += result (the residual connection)
};

// Computes panels [panel_begin, panel_end) for all rows of x: out[r * out_stride + o] for the o of
// those panels, o < w.rows (the padding of the last panel is not stored). out is not aligned.
// REQUIRES: x.cols == w.cols; for quantized formats every row has been quantized.
void MatMulPanels(const PackedMatrix& w, const Activations& x, uint32_t panel_begin,
                  uint32_t panel_end, Store store, float* out, size_t out_stride);

// The number of blocks that the rows are divided into, so that the activations of a block stay in the
// caches while a core computes one panel after the other. Usually 1; 0 without rows.
uint32_t RowBlocks(uint32_t rows, uint32_t cols);

// The first row of a block, or x.rows for the block after the last. REQUIRES: x.rows > 0.
uint32_t RowBlockStart(const Activations& x, uint32_t row_block);

// MatMulPanels for one of the RowBlocks(x.rows, x.cols) blocks only. Different blocks and different
// panels may be computed by several threads. REQUIRES: row_block < RowBlocks(x.rows, x.cols).
void MatMulRowBlock(const PackedMatrix& w, const Activations& x, uint32_t row_block,
                    uint32_t panel_begin, uint32_t panel_end, Store store, float* out,
                    size_t out_stride);

// A product consists of `panels` * RowBlocks units: all panels of the first row block, then those of
// the next one, and so on. Calls body(row_block, panel_begin, panel_end) for units [begin, end).
template <typename Body>
void ForRowBlocks(uint32_t panels, uint32_t begin, uint32_t end, Body&& body) {
  while (begin < end) {
    const uint32_t block = begin / panels;
    const uint32_t from = begin - block * panels;
    const uint32_t to = end - begin < panels - from ? from + (end - begin) : panels;
    body(block, from, to);
    begin += to - from;
  }
}

// The fewest panels that are worth a claim: two where kernels compute two side by side.
uint32_t MinPanelGrain(uint32_t rows);

// How many units a worker should claim at once if `workers` of them compute `panels` panels. Larger
// claims read memory in longer streams; smaller ones let all workers finish at the same time. The
// result is a multiple of MinPanelGrain, unless the format's kernel takes any number of panels.
uint32_t PanelGrain(WeightFormat format, uint32_t panels, uint32_t rows, int workers);

// Whether such a product reads the packed weights directly, although it has many rows. Then it is as
// fast for each row as a larger one, if memory keeps up.
bool SweepsPanels(WeightFormat format, uint32_t panels, uint32_t rows, int workers);

// For tests: row `row` as the products see it: exact values of codes times scales, or the floats.
std::vector<double> ActivationRow(const Activations& x, uint32_t row, InputForm form);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_MATMUL_MATMUL_H_
