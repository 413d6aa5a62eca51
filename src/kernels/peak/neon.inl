// What neon.cc and i8mm.cc share. Included inside an anonymous namespace.

constexpr int kChains = 16;  // Independent sums: 4 operations a cycle, with a latency of 4 cycles.

// Applies `step` to each sum in each pass.
template <typename Sum, typename Step>
uint64_t Chains(int passes, Step step) {
  Sum sums[kChains] = {};
  for (int pass = 0; pass < passes; ++pass) {
#pragma GCC unroll 16
    for (Sum& sum : sums) {
      sum = step(sum);
      asm volatile("" : "+w"(sum));
    }
  }
  for (int i = 1; i < kChains; ++i) sums[0] += sums[i];
  return static_cast<uint64_t>(sums[0][0]);
}

uint64_t FloatLoop(int passes) {
  const float32x4_t a = vdupq_n_f32(0.5f);
  return Chains<float32x4_t>(passes, [a](float32x4_t sum) { return vfmaq_f32(sum, a, a); });
}
