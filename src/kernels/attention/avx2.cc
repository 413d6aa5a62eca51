#include <immintrin.h>

#include "kernels/attention/table.h"

namespace kvasir {
namespace {
// 6 x 2 sums, 2 loads and 1 broadcast fill 15 of the 16 registers.
constexpr int kTileRows = 6;
constexpr int kTileCols = 1;
constexpr int kExpVectors = 2;
constexpr int kDirectRows = 6;
constexpr bool kWholeTilesFitTails = true;
// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_avx2.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/simd/int_dot_avx2.inl"
#include "kernels/simd/with_constant.inl"
#include "kernels/attention/attention.inl"
// clang-format on
}  // namespace

const AttentionTable kAttentionAvx2 = kTable;

}  // namespace kvasir
