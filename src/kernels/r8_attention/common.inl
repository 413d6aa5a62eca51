// What the kernels of all instruction sets build on. Included inside an anonymous namespace, after
// one of vec16_*.inl.

#include "kernels/simd/vec16_math.inl"
#include "kernels/simd/with_constant.inl"

#define KV_INLINE inline __attribute__((always_inline))

constexpr int kTokens = kChunkTokens;
constexpr int kSpans = kTokens / kR8Span;

// One row's softmax weights, each times the scale of its token's values. For token t, that product
// is scale * factor[t / 32 * 2] * codes[t].
struct alignas(64) Weights {
  uint8_t codes[kTokens];
  int16_t factor[2 * kSpans];  // By group. The two groups of a span have the same.
  int32_t start[kSpans];       // Only NEON uses it.
  float scale;
};

KV_INLINE int32_t ReadInt(const void* p) {
  int32_t value;
  __builtin_memcpy(&value, p, sizeof value);
  return value;
}
