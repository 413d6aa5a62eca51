// The integer operations of r8 attention in portable code. They define what the other instruction
// sets do in registers.
#include "kernels/attention/r8_job.h"

namespace kvasir {
namespace {

// The order of these matters.
// clang-format off
#include "kernels/simd/half.inl"
#include "kernels/simd/vec16_scalar.inl"
#include "kernels/r8_attention/common.inl"
// clang-format on

constexpr int kTileStrips = 1;  // Strips of 16 columns in a register tile: 1 or 2.

// One sum for each of 16 columns. They are unsigned, because the codes of a NaN may overflow them.
struct Ints {
  uint32_t lane[16];
};
using Line = const uint8_t*;  // [16 columns][4] codes

inline Line LoadLine(const uint8_t* p) { return p; }
inline V ToFloat(const Ints& x) {
  V v;
  for (int i = 0; i < 16; ++i) v.lane[i] = static_cast<float>(static_cast<int32_t>(x.lane[i]));
  return v;
}

// Not inlined: the tiles would hold hundreds of copies. `flip` turns a stored byte into its code.
template <typename Code>
__attribute__((noinline)) void AddProducts(Ints& __restrict sum, Line line, uint8_t flip,
                                           const Code* four) {
  for (int i = 0; i < 16; ++i) {
    for (int j = 0; j < 4; ++j)
      sum.lane[i] += static_cast<int8_t>(line[4 * i + j] ^ flip) * four[j];
  }
}

// A row's total starts as BeginRow. For each span, a sum starts as BeginSpan and takes eight steps of
// Dot, and then EndSpan returns the new total. Only the last total is equal on all instruction sets.
inline Ints BeginRow(const R8Query& row) { return {}; }
inline Ints BeginSpan(const Ints& total, const R8Query& row, int64_t span) { return total; }
inline void Dot(Ints& sum, Line keys, const int8_t* query, int step) {
  AddProducts(sum, keys, 128, query + 4 * step);
}
inline Ints EndSpan(const Ints& total, const Ints& sum, const R8Query& row, int64_t span) {
  return sum;
}

inline Ints BeginRow(const Weights& row) { return {}; }
inline Ints BeginSpan(const Ints& total, const Weights& row, int64_t span) { return {}; }
inline void Dot(Ints& sum, Line values, const uint8_t* weights, int step) {
  AddProducts(sum, values, 0, weights + 4 * step);
}
inline Ints EndSpan(Ints total, const Ints& sum, const Weights& row, int64_t span) {
  for (int i = 0; i < 16; ++i) total.lane[i] += sum.lane[i] * row.factor[2 * span];
  return total;
}

// 2^(n - 127), where n is in the low bits of a lane.
inline V LowBitsAsExponent(V x) {
  for (float& lane : x.lane) lane = FloatOfBits(BitsOfFloat(lane) << 23);
  return x;
}

// Rounds the 32 numbers of a span, which lie in [0, 255], to nearest even.
inline void StoreCodes(V first, V second, Weights& row, int64_t span) {
  for (int i = 0; i < kR8Span; ++i) {
    const float x = (i < 16 ? first : second).lane[i % 16];
    row.codes[span * kR8Span + i] = static_cast<uint8_t>(BitsOfFloat(x + kRoundShift));
  }
}

#include "kernels/r8_attention/chunk.inl"

}  // namespace

const R8Kernel kR8AttentionScalar = Chunk;

}  // namespace kvasir
