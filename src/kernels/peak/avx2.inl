// The loops of AVX2 for both widths of registers. Included inside an anonymous namespace, after
// simd/register*.inl.

constexpr int kChains = 12;         // AVX2 has 16 registers, and the operands need four.
constexpr int kProductsInPass = 8;  // As in a block of 32 weights.

template <typename Lane>
Lane FirstLane(const void* lanes) {
  Lane lane;
  __builtin_memcpy(&lane, lanes, sizeof lane);
  return lane;
}

// AVX2 multiplies bytes into 16-bit sums, and needs a second multiplication to widen these. Small
// codes let kProducts products share that one.
template <int kProducts>
uint64_t Int8Loop(int passes) {
  IntRegister sums[kProductsInPass / kProducts];
#pragma GCC unroll 16
  for (IntRegister& sum : sums) sum = IntRegister{};
  IntRegister a = KV_MM(set1_epi8)(3);
  const IntRegister b = KV_MM(set1_epi8)(5);
  const IntRegister ones = KV_MM(set1_epi16)(1);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (IntRegister& sum : sums) {
      IntRegister pairs = IntRegister{};
#pragma GCC unroll 16
      for (int i = 0; i < kProducts; ++i) {
        asm volatile("" : KV_IN_REGISTER(a));  // Else the compiler computes the product once.
        pairs = KV_MM(add_epi16)(pairs, KV_MM(maddubs_epi16)(a, b));
      }
      sum = KV_MM(add_epi32)(sum, KV_MM(madd_epi16)(pairs, ones));
    }
  }
  IntRegister all = IntRegister{};
#pragma GCC unroll 16
  for (const IntRegister& sum : sums) all = KV_MM(add_epi32)(all, sum);
  return FirstLane<uint64_t>(&all);
}

uint64_t FloatLoop(int passes) {
  FloatRegister sums[kChains];
#pragma GCC unroll 16
  for (int i = 0; i < kChains; ++i) sums[i] = KV_MM(set1_ps)(static_cast<float>(i));
  const FloatRegister a = KV_MM(set1_ps)(0.5f);
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (int i = 0; i < kChains; ++i) {
      sums[i] = KV_MM(fmadd_ps)(sums[i], a, a);
      asm volatile("" : KV_IN_REGISTER(sums[i]));
    }
  }
#pragma GCC unroll 16
  for (int i = 1; i < kChains; ++i) sums[0] = KV_MM(add_ps)(sums[0], sums[i]);
  const FloatRegister all = sums[0];
  return static_cast<uint64_t>(FirstLane<float>(&all));
}

template <int kProducts>
constexpr PeakLoop kInt8 = {Int8Loop<kProducts>, 4 * kRegisterLanes* kProductsInPass};
constexpr PeakLoop kFloat = {FloatLoop, kRegisterLanes* kChains};

// 16 bits hold 8 products of pairs with codes of 4 bits, 4 with 5 bits and 2 with 6 bits.
constexpr PeakTable kTable = {{kInt8<8>, kInt8<4>, kInt8<2>, kInt8<1>}, kFloat};
