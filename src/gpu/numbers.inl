// V for the GPU: one value a lane. With it, kernels/simd/vec16_math.inl (the CPU's exponential, logistic
// function and hyperbolic tangent) compiles for the GPU as it stands. Included after simt.h, inside an
// anonymous namespace.
constexpr float kRoundShift = 0x1.8p+23f;  // Adding it rounds to an integer, kept in the low bits.
using V = F32;

GPU_INLINE V Zero() { return Set1(0.0f); }
GPU_INLINE V Add(V a, V b) { return a + b; }
GPU_INLINE V Sub(V a, V b) { return a - b; }
GPU_INLINE V Mul(V a, V b) { return a * b; }
GPU_INLINE V Div(V a, V b) { return a / b; }
GPU_CALLED V Max(V a, V b) { return a > b ? a : b; }  // b if either is NaN.
GPU_CALLED V Min(V a, V b) { return a < b ? a : b; }
GPU_INLINE V NegAbs(V a) { return AsFloat(AsInt(a) | static_cast<int32_t>(0x80000000u)); }
GPU_CALLED Mask Less(V a, V b) { return a < b; }
GPU_CALLED Mask NotLess(V a, V b) { return (a < b) == Mask{}; }
GPU_CALLED V Select(Mask mask, V a, V b) { return mask ? a : b; }
GPU_CALLED I32 SelectInt(Mask mask, I32 a, I32 b) { return mask ? a : b; }
GPU_INLINE uint32_t Smaller(uint32_t a, uint32_t b) { return a < b ? a : b; }
GPU_INLINE I32 AtMost(I32 a, uint32_t most) {
  return SelectInt(a < static_cast<int32_t>(most), a, SetInt(static_cast<int32_t>(most)));
}
// p * 2^n, rounded once; shifted = n + kRoundShift. n in [-126, 128].
GPU_INLINE V ScaleByPowerOf2(V p, V shifted, V) {
  const I32 exponent = AsInt(shifted) - 0x4B400000;
  const I32 first = exponent >> 1;
  return p * AsFloat((first + 127) << 23) * AsFloat((exponent - first + 127) << 23);
}
constexpr bool kScaleSkips = false;
GPU_INLINE V ScaleOrZero(Mask keep, V p, V shifted, V n) {
  return Select(keep, ScaleByPowerOf2(p, shifted, n), Zero());
}

// Sum and largest value over each half of a warp, in the order of the CPU's SumLanes and MaxLanes.
GPU_INLINE V SumHalf(V v) {
  for (int mask = 8; mask > 0; mask /= 2) v = v + Xor(v, mask);
  return v;
}
GPU_INLINE V MaxHalf(V v) {
  for (int mask = 8; mask > 0; mask /= 2) v = Max(v, Xor(v, mask));
  return v;
}
