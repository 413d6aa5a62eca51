#include <arm_neon.h>

#include "kernels/recurrent/table.h"

namespace kvasir {
namespace {
constexpr size_t kRegistersOfV = 4;
// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_neon.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/recurrent/recurrent.inl"
// clang-format on
}  // namespace

const RecurrentTable kRecurrentNeon = kTable;

}  // namespace kvasir
