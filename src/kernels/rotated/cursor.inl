// What the tiles of every instruction set read. Included inside an anonymous namespace.

#define KV_INLINE inline __attribute__((always_inline))
#define KV_UNROLL _Pragma("GCC unroll 24")

// Walks through the codes of panels that lie `stride` apart, and prefetches memory on its way.
// A burst of prefetches would stall the loads behind it, so each line of 64 bytes has one.
struct Cursor {
  const unsigned char* codes;
  size_t stride;
  struct {
    const unsigned char* bytes;
    size_t stride;  // From panel to panel.
    size_t step;    // From line to line.
  } ahead;

  const unsigned char* line(int panel) const { return codes + panel * stride; }

  template <int kPanels>
  KV_INLINE void Prefetch() {
    KV_UNROLL for (int p = 0; p < kPanels; ++p) __builtin_prefetch(ahead.bytes + p * ahead.stride);
    const unsigned char* next = ahead.bytes + ahead.step;
    __asm__("" : "+r"(next));  // Otherwise g++ keeps all multiples of the step on the stack.
    ahead.bytes = next;
  }

  template <int kPanels>
  KV_INLINE void NextLine() {
    Prefetch<kPanels>();
    codes += 64;
  }
};

KV_INLINE int32_t FourBytes(const void* p) {
  int32_t value;
  __builtin_memcpy(&value, p, 4);
  return value;
}
