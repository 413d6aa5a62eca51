// R8: rotated 8-bit weights. Internal to kernels/: format.h, encoder.h and matmul.h hand this format
// to the functions of the same names here. Thread: pure functions.
//
// A row is cut into spans of 256 columns, then one of 128 and one of 64 if as many remain. The weights
// of a span are S H (scale * codes), with the Walsh-Hadamard matrix H of ones and minus ones, and the
// fixed signs S of layout.h. Their product with activations x is scale * codes . (H S x). The rotation
// spreads outliers over the span, so H S x can be rounded to bytes with a single scale too.
//
// Numerics: for every output, f32 acc = 0, then for each span in order
//   acc = fma(sum(weight code * activation code) * weight scale, activation scale, acc)
// with an exact sum. A span of activations whose squares overflow makes every output of its row NaN.
//
// In a file, each block of 64 columns has the f32 scale of its span and then 64 int8 codes. A span is
// damaged if its blocks disagree on the scale, or if its codes exceed the limit that keeps sums exact.
// Its scale then counts as NaN, on every instruction set.
#ifndef KVASIR_KERNELS_ROTATED_ROTATED_H_
#define KVASIR_KERNELS_ROTATED_ROTATED_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/rotated/layout.h"

namespace kvasir::rotated {

void EncodeRow(std::span<const float> values, std::byte* file_row);
void DequantizeRow(const std::byte* file_row, std::span<float> out);

size_t PanelBytes(uint32_t cols);
// These write and read row `row` of one panel.
void PackRow(const std::byte* file_row, uint32_t cols, uint32_t row, std::byte* panel);
void UnpackRow(const std::byte* panel, uint32_t row, std::span<float> out);

void RotateColumns(std::span<const float> values, uint32_t row, uint32_t first_col, const Input& x);
void GatherRows(const Input& from, std::span<const uint32_t> rows, Record* to);
// A row of x, rotated back: the values that products see. For tests.
void ActivationRow(const Input& x, uint32_t row, std::span<float> out);

// If args.x has no records, they are made from `values` [rows][cols].
void MatMul(ProductArgs args, const float* values);

}  // namespace kvasir::rotated

#endif  // KVASIR_KERNELS_ROTATED_ROTATED_H_
