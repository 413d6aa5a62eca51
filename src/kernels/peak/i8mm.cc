#include <arm_neon.h>

#include "kernels/peak/table.h"

namespace kvasir {
namespace {

#include "kernels/peak/neon.inl"

uint64_t Int8Loop(int passes) {
  const int8x16_t a = vdupq_n_s8(3);
  return Chains<int32x4_t>(passes, [a](int32x4_t sum) { return vmmlaq_s32(sum, a, a); });
}

constexpr PeakLoop kInt8 = {Int8Loop, 32 * kChains};

}  // namespace

const PeakTable kPeakI8mm = {{kInt8, kInt8, kInt8, kInt8}, {FloatLoop, 4 * kChains}};

}  // namespace kvasir
