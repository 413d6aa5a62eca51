// Dot products of bytes and 16-bit coefficients with sdot. Included inside an anonymous namespace
// after vec16_neon.inl; int_dot_scalar.inl is the definition.
//
// A coefficient is 256 * high + low, with two signed bytes. A row holds four low bytes, then their
// four high ones, and so on: one load serves both products.

constexpr int kCoefSpan = 256;  // Coefficients in a row.
constexpr int kCoefBytes = 2;   // From one to the next.
constexpr int kByteZero = 0;    // Both operands of sdot are signed.
constexpr int kIntRows = 2;     // 2 x 8 sums. Three rows would leave too few of the 32 registers.
constexpr int kIntCols = 1;
constexpr int kLoneRows = 2;
constexpr int kUnitUnroll = 2;  // Steps through a unit that are unrolled.

using Ints = Four<int32x4_t>;
using Bytes = Four<int8x16_t>;  // [16][4]
using Coef = int8x8_t;
struct Sums {
  Ints low, high;
};

inline Ints LoadInts(const int32_t* p) {
  return {vld1q_s32(p), vld1q_s32(p + 4), vld1q_s32(p + 8), vld1q_s32(p + 12)};
}
inline void StoreInts(int32_t* p, Ints v) {
  vst1q_s32(p, v.a);
  vst1q_s32(p + 4, v.b);
  vst1q_s32(p + 8, v.c);
  vst1q_s32(p + 12, v.d);
}
inline Ints ZeroInts() {
  const int32x4_t zero = vdupq_n_s32(0);
  return {zero, zero, zero, zero};
}
inline V ToFloat(Ints v) {
  return Each([](auto x) { return vcvtq_f32_s32(x); }, v);
}

// With 128 more, the second byte of a number is its rounded high byte, and the first is low + 128.
constexpr float kCoefShift = kRoundShift + 128.0f;

inline void StoreCoefs(V shifted, uint8_t* row, int at) {
  const auto eight = [](float32x4_t first, float32x4_t second) {
    const uint8x16_t order = {0, 2, 4, 6, 1, 3, 5, 7, 8, 10, 12, 14, 9, 11, 13, 15};
    const uint16x8_t both = vuzp1q_u16(vreinterpretq_u16_f32(first), vreinterpretq_u16_f32(second));
    return vqtbl1q_u8(vreinterpretq_u8_u16(both ^ 128), order);
  };
  vst1q_u8(row + 2 * at, eight(shifted.a, shifted.b));
  vst1q_u8(row + 2 * at + 16, eight(shifted.c, shifted.d));
}
inline void StoreCoefGroup(const V* shifted, int vectors, uint8_t* row, int at) {
  for (int i = 0; i < vectors; ++i) StoreCoefs(shifted[i], row, at + i * 16);
}
inline int32_t SumCoefs(const uint8_t* row, int at, int count) {
  int32_t total = 0;
  for (int i = 2 * at; i < 2 * (at + count); ++i) {
    total += static_cast<int8_t>(row[i]) * (i % 8 < 4 ? 1 : 256);
  }
  return total;
}
inline Coef LoadCoef(const uint8_t* row, int quad) {
  return vreinterpret_s8_u8(vld1_u8(row + 8 * quad));
}

// As in int_dot_scalar.inl.
inline void StoreTopHalves(const uint16_t* p, int vectors, float* lanes) {
  V largest = LoadHalf(p);
  for (int j = 1; j < vectors; ++j) largest = Max(LoadHalf(p + j * 16), largest);
  Store(lanes, largest);
}
inline V JoinTopHalves(const float* lanes) { return MaxLanes16(lanes); }

template <typename Op>
inline Bytes LoadChanged(const uint8_t* p, Op op) {
  return Each([=](int column) { return vreinterpretq_s8_u8(op(vld1q_u8(p + 4 * column))); },
              kFirstLanes);
}
inline Bytes LoadBytes(const uint8_t* p) {
  return LoadChanged(p, [](uint8x16_t x) { return x ^ 128; });
}
inline Bytes LoadLowNibbles(const uint8_t* p) {
  return LoadChanged(p, [](uint8x16_t x) { return x & 15; });
}
inline Bytes LoadHighNibbles(const uint8_t* p) {
  return LoadChanged(p, [](uint8x16_t x) { return x >> 4; });
}

inline Sums ZeroSums() { return {ZeroInts(), ZeroInts()}; }
inline void Accumulate(Sums& sums, const Bytes& b, Coef a) {
  sums.low = Each([a](auto sum, auto x) { return vdotq_lane_s32(sum, x, a, 0); }, sums.low, b);
  sums.high = Each([a](auto sum, auto x) { return vdotq_lane_s32(sum, x, a, 1); }, sums.high, b);
}
inline Ints Total(const Sums& sums, Ints start) {
  return Each([](auto sum, auto low, auto high) { return sum + low + high * 256; }, start, sums.low,
              sums.high);
}
