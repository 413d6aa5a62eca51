#include <arm_neon.h>

#include "kernels/attention/table.h"

namespace kvasir {
namespace {
// 6 x 4 sums, 4 loads and 1 factor fill 29 of the 32 registers.
constexpr int kTileRows = 6;
constexpr int kTileCols = 1;
constexpr int kExpVectors = 1;
constexpr int kDirectRows = 6;
constexpr bool kWholeTilesFitTails = false;
// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_neon.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/simd/int_dot_neon.inl"
#include "kernels/simd/with_constant.inl"
#include "kernels/attention/attention.inl"
// clang-format on
}  // namespace

const AttentionTable kAttentionNeon = kTable;

}  // namespace kvasir
