#include <immintrin.h>

#include "kernels/rows/table.h"

namespace kvasir {
namespace {
// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_avx512.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/rows/row_ops.inl"
// clang-format on
}  // namespace

const RowOpsTable kRowOpsAvx512bw = kTable;

}  // namespace kvasir
