#include "kernels/attention/table.h"

namespace kvasir {
namespace {
constexpr int kTileRows = 2;
constexpr int kTileCols = 1;
constexpr int kExpVectors = 1;
constexpr int kDirectRows =
    0;  // Converting half precision is dear here: once a unit, not in place.
constexpr bool kWholeTilesFitTails = false;
// The order of these matters.
// clang-format off
#include "kernels/simd/half.inl"
#include "kernels/simd/vec16_scalar.inl"
#include "kernels/simd/vec16_math.inl"
#include "kernels/simd/int_dot_scalar.inl"
#include "kernels/simd/with_constant.inl"
#include "kernels/attention/attention.inl"
// clang-format on
}  // namespace

const AttentionTable kAttentionScalar = kTable;

}  // namespace kvasir
