// The operations of scalar.cc with NEON. Its dot products need two signed or two unsigned operands.
// Flipping the top bit of each stored byte makes keys signed, and values unsigned by adding 128.
#include <arm_neon.h>

#include "kernels/attention/r8_job.h"

namespace kvasir {
namespace {

// The order of these matters.
// clang-format off
#include "kernels/simd/vec16_neon.inl"
#include "kernels/r8_attention/common.inl"
// clang-format on

constexpr int kTileStrips = 1;

using Ints = Four<uint32x4_t>;
using Line = Four<uint8x16_t>;

KV_INLINE Ints SetInts(int32_t x) {
  const uint32x4_t all = vdupq_n_u32(x);
  return {all, all, all, all};
}
KV_INLINE Line LoadLine(const uint8_t* p) {
  return Each([p](int column) -> uint8x16_t { return vld1q_u8(p + 4 * column) ^ 128; },
              kFirstLanes);
}
KV_INLINE V ToFloat(Ints sums) {
  return Each([](auto x) { return vcvtq_f32_s32(vreinterpretq_s32_u32(x)); }, sums);
}
// As a float, four codes are loaded straight into a vector register.
KV_INLINE float LoadFour(const void* p) { return __builtin_bit_cast(float, ReadInt(p)); }

// The dot products are in assembly, because g++ 12 would finish one sum after the other, and keep all
// lines on the stack.
KV_INLINE Ints BeginRow(const R8Query& row) { return SetInts(0); }
KV_INLINE Ints BeginSpan(Ints total, const R8Query& row, int64_t span) { return total; }
KV_INLINE void Dot(Ints& sum, Line keys, const int8_t* query, int step) {
  const auto dot = [four = LoadFour(query + 4 * step)](uint32x4_t x, uint8x16_t k) {
    __asm__("sdot %0.4s, %1.16b, %2.4b[0]" : "+w"(x) : "w"(k), "w"(four));
    return x;
  };
  sum = Each(dot, sum, keys);
}
KV_INLINE Ints EndSpan(Ints total, Ints sum, const R8Query& row, int64_t span) { return sum; }

KV_INLINE Ints BeginRow(const Weights& row) { return SetInts(0); }
KV_INLINE Ints BeginSpan(Ints total, const Weights& row, int64_t span) {
  return SetInts(row.start[span]);
}
KV_INLINE void Dot(Ints& sum, Line values, const uint8_t* weights, int step) {
  const auto dot = [four = LoadFour(weights + 4 * step)](uint32x4_t x, uint8x16_t v) {
    __asm__("udot %0.4s, %1.16b, %2.4b[0]" : "+w"(x) : "w"(v), "w"(four));
    return x;
  };
  sum = Each(dot, sum, values);
}
KV_INLINE Ints EndSpan(Ints total, Ints sum, const Weights& row, int64_t span) {
  return Each([&](auto t, auto x) { return vmlaq_n_u32(t, x, row.factor[2 * span]); }, total, sum);
}

KV_INLINE V LowBitsAsExponent(V v) {
  return Each([](auto x) { return vreinterpretq_f32_u32(vreinterpretq_u32_f32(x) << 23); }, v);
}

KV_INLINE void StoreCodes(V first, V second, Weights& row, int64_t span) {
  const auto bytes = [](V v) {
    const Line x = Each([](auto y) { return vreinterpretq_u8_u32(vcvtnq_u32_f32(y)); }, v);
    return vuzp1q_u8(vuzp1q_u8(x.a, x.b), vuzp1q_u8(x.c, x.d));
  };
  const uint8x16_t low = bytes(first), high = bytes(second);
  vst1q_u8(row.codes + span * kR8Span, low);
  vst1q_u8(row.codes + span * kR8Span + 16, high);
  // This start cancels the 128 that is added to each value.
  row.start[span] = -128 * vaddvq_u16(vpadalq_u8(vpaddlq_u8(low), high));
}

#include "kernels/r8_attention/chunk.inl"

}  // namespace

const R8Kernel kR8AttentionNeon = Chunk;

}  // namespace kvasir
