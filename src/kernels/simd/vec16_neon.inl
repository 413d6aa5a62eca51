// V: 16 float lanes as four NEON registers. The operations of vec16_*.inl are the same in name and
// bits; vec16_scalar.inl is the definition. Included inside an anonymous namespace.

constexpr float kRoundShift = 0x1.8p+23f;  // Adding it rounds to an integer, kept in the low bits.

// A struct with an array would stay in memory wherever an index is not yet a constant.
template <typename Register>
struct Four {
  Register a, b, c, d;
};
using V = Four<float32x4_t>;
using Mask = Four<uint32x4_t>;

// Applies `op` to the first registers of all operands, then to the second ones, and so on.
template <typename Op, typename... Operands>
inline __attribute__((always_inline)) auto Each(Op op, Operands... x) {
  return Four<decltype(op(x.a...))>{op(x.a...), op(x.b...), op(x.c...), op(x.d...)};
}
constexpr Four<int> kFirstLanes = {0, 4, 8, 12};  // The first lane of each register.

inline V Set1(float value) {
  const float32x4_t all = vdupq_n_f32(value);
  return {all, all, all, all};
}
inline V Zero() { return Set1(0.0f); }
inline V Load(const float* p) {
  return {vld1q_f32(p), vld1q_f32(p + 4), vld1q_f32(p + 8), vld1q_f32(p + 12)};
}
inline void Store(float* p, V v) {
  vst1q_f32(p, v.a);
  vst1q_f32(p + 4, v.b);
  vst1q_f32(p + 8, v.c);
  vst1q_f32(p + 12, v.d);
}

inline Mask Lanes(int begin, int end) {
  return Each(
      [=](int first) {
        const int32x4_t lane = int32x4_t{0, 1, 2, 3} + first;
        return vcgeq_s32(lane, vdupq_n_s32(begin)) & vcltq_s32(lane, vdupq_n_s32(end));
      },
      kFirstLanes);
}
// NEON has no masks for memory, so a part of a vector goes through the stack.
inline V LoadFirst(const float* p, int count) {
  if (count == 16) return Load(p);
  float lanes[16] = {};
  for (int i = 0; i < count; ++i) lanes[i] = p[i];
  return Load(lanes);
}
inline void StoreFirst(float* p, int count, V v) {
  if (count == 16) return Store(p, v);
  float lanes[16];
  Store(lanes, v);
  for (int i = 0; i < count; ++i) p[i] = lanes[i];
}

inline V LoadHalf(const uint16_t* p) {
  const float16x8_t low = vreinterpretq_f16_u16(vld1q_u16(p));
  const float16x8_t high = vreinterpretq_f16_u16(vld1q_u16(p + 8));
  return {vcvt_f32_f16(vget_low_f16(low)), vcvt_high_f32_f16(low), vcvt_f32_f16(vget_low_f16(high)),
          vcvt_high_f32_f16(high)};
}
inline V LoadBfloat(const uint16_t* p) {
  const uint16x8_t low = vld1q_u16(p);
  const uint16x8_t high = vld1q_u16(p + 8);
  const uint16x8_t zero = vdupq_n_u16(0);
  return {
      vreinterpretq_f32_u16(vzip1q_u16(zero, low)), vreinterpretq_f32_u16(vzip2q_u16(zero, low)),
      vreinterpretq_f32_u16(vzip1q_u16(zero, high)), vreinterpretq_f32_u16(vzip2q_u16(zero, high))};
}
constexpr int BfloatLane(int i) { return i; }
inline void StoreHalf(uint16_t* p, V v) {
  vst1q_u16(p, vreinterpretq_u16_f16(vcvt_high_f16_f32(vcvt_f16_f32(v.a), v.b)));
  vst1q_u16(p + 8, vreinterpretq_u16_f16(vcvt_high_f16_f32(vcvt_f16_f32(v.c), v.d)));
}

inline V Add(V a, V b) { return {a.a + b.a, a.b + b.b, a.c + b.c, a.d + b.d}; }
inline V Sub(V a, V b) { return {a.a - b.a, a.b - b.b, a.c - b.c, a.d - b.d}; }
inline V Mul(V a, V b) { return {a.a * b.a, a.b * b.b, a.c * b.c, a.d * b.d}; }
inline V Div(V a, V b) { return {a.a / b.a, a.b / b.b, a.c / b.c, a.d / b.d}; }
inline V Fma(V a, V b, V c) {
  return Each([](auto x, auto y, auto z) { return vfmaq_f32(z, x, y); }, a, b, c);
}

// Arm's own maximum and minimum treat NaN and zeros differently, so these compare and select.
inline float32x4_t Max4(float32x4_t x, float32x4_t y) { return vbslq_f32(vcgtq_f32(x, y), x, y); }
inline V Max(V a, V b) {
  return Each([](auto x, auto y) { return Max4(x, y); }, a, b);
}
inline V Min(V a, V b) {
  return Each([](auto x, auto y) { return vbslq_f32(vcltq_f32(x, y), x, y); }, a, b);
}
inline V NegAbs(V a) {
  return Each([](auto x) { return vreinterpretq_f32_u32(vreinterpretq_u32_f32(x) | 1u << 31); }, a);
}

inline Mask Less(V a, V b) {
  return Each([](auto x, auto y) { return vcltq_f32(x, y); }, a, b);
}
inline Mask NotLess(V a, V b) {
  return Each([](auto x, auto y) { return ~vcltq_f32(x, y); }, a, b);
}
inline Mask Equal(V a, V b) {
  return Each([](auto x, auto y) { return vceqq_f32(x, y); }, a, b);
}
inline V Select(Mask mask, V a, V b) {
  return Each([](auto m, auto x, auto y) { return vbslq_f32(m, x, y); }, mask, a, b);
}
inline uint32_t Bits(Mask mask) {
  const Mask bits = Each(
      [](auto m, int first) {
        return m & uint32x4_t{1, 2, 4, 8} << first;
      },
      mask, kFirstLanes);
  return vaddvq_u32((bits.a | bits.b) | (bits.c | bits.d));
}

// Two exact steps, since 2^n alone may lie outside the normal range.
inline float32x4_t Scale4(float32x4_t p, float32x4_t shifted) {
  const int32x4_t n =
      vsubq_s32(vreinterpretq_s32_f32(shifted), vreinterpretq_s32_f32(vdupq_n_f32(kRoundShift)));
  const auto power = [](int32x4_t exponent) {
    return vreinterpretq_f32_u32((vreinterpretq_u32_s32(exponent) + 127) << 23);
  };
  return p * power(n >> 1) * power(n - (n >> 1));
}
inline V ScaleByPowerOf2(V p, V shifted, V n) {
  return Each([](auto x, auto by) { return Scale4(x, by); }, p, shifted);
}

constexpr bool kScaleSkips = false;
inline V ScaleOrZero(Mask keep, V p, V shifted, V n) {
  return Select(keep, ScaleByPowerOf2(p, shifted, n), Zero());
}

inline V DuplicatePairs(const float* p) {
  const float32x4_t low = vld1q_f32(p);
  const float32x4_t high = vld1q_f32(p + 4);
  return {vzip1q_f32(low, low), vzip2q_f32(low, low), vzip1q_f32(high, high),
          vzip2q_f32(high, high)};
}
inline V SwapPairs(V v) {
  return Each([](auto x) { return vrev64q_f32(x); }, v);
}
inline V NegateEven(V v) {
  return Each([](auto x) { return vreinterpretq_f32_u64(vreinterpretq_u64_f32(x) ^ 1u << 31); }, v);
}

// Joins lane i with lane i + 8, then i + 4, i + 2 and i + 1.
template <typename Op>
inline float JoinLanes(V v, Op op) {
  const float32x4_t four = op(op(v.a, v.c), op(v.b, v.d));
  const float32x4_t two = op(four, vextq_f32(four, four, 2));
  return op(two, vrev64q_f32(two))[0];
}
inline float SumLanes(V v) {
  return JoinLanes(v, [](auto x, auto y) { return x + y; });
}
inline float MaxLanes(V v) {
  return JoinLanes(v, [](auto x, auto y) { return Max4(x, y); });
}

inline V SumLanes16(const float* p) {  // The sums of 16 vectors, [16][16].
  float sum[16];
  for (int i = 0; i < 16; ++i) sum[i] = SumLanes(Load(p + i * 16));
  return Load(sum);
}
inline V MaxLanes16(const float* p) {
  float max[16];
  for (int i = 0; i < 16; ++i) max[i] = MaxLanes(Load(p + i * 16));
  return Load(max);
}
