#include "kernels/recurrent/table.h"

namespace kvasir {
namespace {
constexpr size_t kRegistersOfV = 4;
// The order of these matters.
// clang-format off
#include "kernels/simd/half.inl"
#include "kernels/simd/vec16_scalar.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/recurrent/recurrent.inl"
// clang-format on
}  // namespace

const RecurrentTable kRecurrentScalar = kTable;

}  // namespace kvasir
