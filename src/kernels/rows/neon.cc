#include <arm_neon.h>

#include "kernels/rows/table.h"

namespace kvasir {
namespace {
// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_neon.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/rows/row_ops.inl"
// clang-format on
}  // namespace

const RowOpsTable kRowOpsNeon = kTable;

}  // namespace kvasir
