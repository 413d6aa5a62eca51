// Arithmetic that several kernels share with the CPU.
#ifndef KVASIR_GPU_KERNELS_NUMBERS_H_
#define KVASIR_GPU_KERNELS_NUMBERS_H_

#include "gpu/kernels/cuda.h"

namespace kvasir::gpu {

constexpr float kInfinity = __builtin_inff();
constexpr float kNan = __builtin_nanf("");
constexpr float kLog2E = 0x1.715476p+0f;
constexpr float kRoundShift = 0x1.8p+23f;  // Adding it rounds to an integer, kept in the low bits.
constexpr int32_t kRoundShiftBits = 0x4B400000;

__device__ inline uint32_t BitsOf(float x) { return __builtin_bit_cast(uint32_t, x); }
__device__ inline float FloatOfBits(uint32_t bits) { return __builtin_bit_cast(float, bits); }
__device__ inline bool IsFinite(float x) { return fabsf(x) < kInfinity; }

// The integer in a float to which kRoundShift was added.
__device__ inline int32_t ShiftedInteger(float shifted) {
  return static_cast<int32_t>(BitsOf(shifted) - kRoundShiftBits);
}

// Four values times `factor`, rounded to the nearest integers, as bytes.
__device__ inline uint32_t RoundToBytes(const float* x, float factor) {
  const auto shifted = [&](int i) { return BitsOf(x[i] * factor + kRoundShift); };
  return __byte_perm(__byte_perm(shifted(0), shifted(1), 0x40),
                     __byte_perm(shifted(2), shifted(3), 0x40), 0x5410);
}

// Combines the values of the lanes whose numbers differ only in the bits from kHigh down to kLow.
// With 8 and 1, that is the order of the CPU's SumLanes.
template <uint32_t kHigh, uint32_t kLow = 1, typename T, typename Combine>
__device__ inline T Reduce(T value, Combine combine) {
#pragma unroll
  for (uint32_t lanes = kHigh; lanes >= kLow; lanes /= 2) {
    value = combine(value, Across(value, lanes));
  }
  return value;
}
template <uint32_t kHigh, uint32_t kLow = 1, typename T>
__device__ inline T SumOfLanes(T value) {
  return Reduce<kHigh, kLow>(value, [](T a, T b) { return a + b; });
}
// These two ignore NaN.
template <uint32_t kHigh, uint32_t kLow = 1>
__device__ inline float MaxOfLanes(float value) {
  return Reduce<kHigh, kLow>(value, [](float a, float b) { return fmaxf(a, b); });
}
template <uint32_t kHigh, uint32_t kLow = 1>
__device__ inline float MinOfLanes(float value) {
  return Reduce<kHigh, kLow>(value, [](float a, float b) { return fminf(a, b); });
}

// values[lane % kCount]. With that index, the array would leave the registers.
template <uint32_t kCount>
__device__ inline float ElementOfLane(const float* values) {
  if constexpr (kCount == 1) {
    return values[0];
  } else {
    const float low = ElementOfLane<kCount / 2>(values),
                high = ElementOfLane<kCount / 2>(values + kCount / 2);
    return (Lane() & kCount / 2) == 0 ? low : high;
  }
}

// A stage of the Walsh-Hadamard transform: values a and b at a distance become a + b and a - b.
template <int kDistance, int kCount>
__device__ inline void Butterflies(Vector<float, kCount>& x) {
#pragma unroll
  for (int i = 0; i < kCount; ++i) {
    if ((i & kDistance) != 0) continue;
    const float a = x[i], b = x[i + kDistance];
    x[i] = a + b;
    x[i + kDistance] = a - b;
  }
}
// The same between lanes. Only those that are `active` change their values.
template <int kCount>
__device__ inline void LaneButterflies(Vector<float, kCount>& x, uint32_t lanes, bool active) {
  const float sign = (Lane() & lanes) != 0 ? -1.0f : 1.0f;
#pragma unroll
  for (int i = 0; i < kCount; ++i) {
    const float other = Across(x[i], lanes);
    if (active) x[i] = fmaf(x[i], sign, other);
  }
}

// The factor of an RMS norm, in all lanes of a warp. The CPU has 64 running sums, and a lane has
// two of them. REQUIRES: `count` is a multiple of 16.
__device__ inline float InverseRms(const float* x, uint32_t count, float epsilon) {
  float2 sums = {};
  const auto add = [&](uint32_t first) {
    const float2 values = At<float2>(x + first + 2 * Lane());
    sums = {fmaf(values.x, values.x, sums.x), fmaf(values.y, values.y, sums.y)};
  };
  uint32_t first = 0;
#pragma unroll 8
  for (; first + 64 <= count; first += 64) add(first);
  for (; first < count && Lane() < 8; first += 16) add(first);
  const auto join = [](float sum) {
    sum += Across(sum, 8);
    return SumOfLanes<4>(sum + Across(sum, 16));
  };
  const float even = join(sums.x), odd = join(sums.y);
  return 1.0f / sqrtf((even + odd) / static_cast<float>(count) + epsilon);
}

// With vectors of one float, the CPU's arithmetic for single values compiles as it stands.
#ifdef __CUDA__
#pragma clang force_cuda_host_device begin
#endif
namespace math {

using V = float;
using Mask = bool;
inline V Zero() { return 0.0f; }
inline V Set1(float x) { return x; }
inline V Add(V a, V b) { return a + b; }
inline V Sub(V a, V b) { return a - b; }
inline V Mul(V a, V b) { return a * b; }
inline V Div(V a, V b) { return a / b; }
inline V Fma(V a, V b, V c) { return __builtin_fmaf(a, b, c); }
inline V Max(V a, V b) { return a > b ? a : b; }  // b if either is NaN.
inline V Min(V a, V b) { return a < b ? a : b; }
inline V NegAbs(V a) { return -__builtin_fabsf(a); }
inline Mask Less(V a, V b) { return a < b; }
inline Mask NotLess(V a, V b) { return !(a < b); }
inline V Select(Mask mask, V a, V b) { return mask ? a : b; }

// p * 2^n, rounded once; shifted = n + kRoundShift. n in [-126, 128].
inline V ScaleByPowerOf2(V p, V shifted, V /*n*/) {
  const auto power = [](int32_t n) {
    return __builtin_bit_cast(float, static_cast<uint32_t>(n + 127) << 23);
  };
  const auto n = static_cast<int32_t>(__builtin_bit_cast(uint32_t, shifted) - kRoundShiftBits);
  return p * power(n >> 1) * power(n - (n >> 1));
}
constexpr bool kScaleSkips = false;
inline V ScaleOrZero(Mask keep, V p, V shifted, V n) {
  return Select(keep, ScaleByPowerOf2(p, shifted, n), Zero());
}

// clang-format off
#include "kernels/simd/vec16_math.inl"
#include "kernels/simd/vec16_layers.inl"
// clang-format on

}  // namespace math
#ifdef __CUDA__
#pragma clang force_cuda_host_device end
#endif

__device__ inline float Capped(float x, float cap) { return cap * math::Tanh(x * (1.0f / cap)); }

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_NUMBERS_H_
