#include <immintrin.h>

#include "kernels/recurrent/table.h"

namespace kvasir {
namespace {
constexpr size_t kRegistersOfV = 1;
// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_avx512.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/recurrent/recurrent.inl"
// clang-format on
}  // namespace

const RecurrentTable kRecurrentAvx512bw = kTable;

}  // namespace kvasir
