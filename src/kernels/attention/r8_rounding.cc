#include "kernels/attention/r8_rounding.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>
#include <limits>

namespace kvasir {
namespace {

constexpr float kMaxCode = 127;
// The norms of a group before rounding. Rounding 16 numbers adds at most 2.
constexpr float kMaxKeyNorm = 192;
constexpr float kMaxQueryNorm = 166;
static_assert((kMaxKeyNorm + 2) * (kMaxQueryNorm + 2) < INT16_MAX);
// Keeps inverses finite, and the kernel's products of scales and weights normal.
constexpr float kMinScale = 0x1p-60f;

// The largest magnitudes in a head.
struct HeadExtent {
  float channel;
  float pair;  // The sum of channels 2i and 2i + 1.
  float group_norm;
  bool finite;
};

HeadExtent MeasureHead(std::span<const float> head) {
  using Quad = float __attribute__((vector_size(16)));
  const auto larger = [](Quad a, Quad b) { return a > b ? a : b; };
  const auto pair_sums = [](Quad x) { return x + Quad{x[1], x[0], x[3], x[2]}; };
  Quad channel = {}, pair = {}, group = {}, total = {};  // All hold squares.
  for (size_t span = 0; span < head.size(); span += kR8Span) {
    Quad squares = {};
    for (size_t i = span; i < std::min(span + kR8Span, head.size()); i += 4) {
      Quad x;
      std::memcpy(&x, &head[i], sizeof(x));
      squares += x * x;
      channel = larger(channel, x * x);
      pair = larger(pair, pair_sums(x) * pair_sums(x));
    }
    group = larger(group, pair_sums(squares));
    total += pair_sums(squares);
  }
  const auto root = [](Quad x) { return std::sqrt(std::max({x[0], x[1], x[2], x[3]})); };
  return {root(channel), root(pair), root(group), std::isfinite(total[0] + total[2])};
}

// Returns the scale of the codes: the smallest that fits them into int8, but at least `min_scale`.
float RoundHead(std::span<const float> head, const HeadExtent& extent, float min_scale,
                int8_t* __restrict codes) {
  if (!extent.finite) {
    std::fill_n(codes, head.size(), 0);
    return std::numeric_limits<float>::quiet_NaN();
  }
  const float scale = std::max({extent.channel / kMaxCode, min_scale, kMinScale});
  const float inverse = 1 / scale;
  for (size_t first = 0; first < head.size(); first += 16) {
    const float* const x = &head[first];
    for (size_t i = 0; i < 16; ++i) {
      // The addition rounds to an integer, and leaves it in the low bits.
      codes[first + i] = static_cast<int8_t>(std::bit_cast<uint32_t>(x[i] * inverse + 0x1.8p23f));
    }
  }
  return scale;
}

size_t KeyOffset(size_t place, size_t channel) {
  return channel / 4 * 64 + place * 4 + channel % 4;
}
size_t ValueOffset(size_t place, size_t channel) {
  return channel / 16 * 256 + place / 4 * 64 + channel % 16 * 4 + place % 4;
}
size_t ScaleOffset(size_t head_dim, size_t place) {
  return head_dim * kUnitTokens + place * sizeof(float);
}

float Decode(uint32_t head_dim, const std::byte* unit, uint32_t place, std::byte code) {
  float scale;
  std::memcpy(&scale, unit + ScaleOffset(head_dim, place), sizeof(scale));
  return scale * static_cast<float>(static_cast<int8_t>(code));
}

}  // namespace

void RoundR8Query(std::span<const float> q, R8Query& rounded) {
  const HeadExtent extent = MeasureHead(q);
  // AVX2 adds two neighbouring products with saturation. Key bytes reach 255, so two neighbouring
  // codes may add up to 128.
  const float min_scale = std::max(extent.group_norm / kMaxQueryNorm, extent.pair / kMaxCode);
  rounded.scale = RoundHead(q, extent, min_scale, rounded.codes);
  std::fill_n(rounded.codes + q.size(), q.size() % kR8Span, 0);
  rounded.start = 0;
  for (size_t span = 0; span * kR8Span < q.size(); ++span) {
    for (size_t group = 0; group < 2; ++group) {
      const int8_t* const codes = rounded.codes + span * kR8Span + 2 * group;
      int32_t sum = 0;
      for (int i = 0; i < kR8Span; i += 4) sum += codes[i] + codes[i + 1];
      rounded.group_start[span][group] = static_cast<int16_t>(-128 * sum);
      rounded.start -= 128 * sum;
    }
  }
}

void WriteR8Key(std::span<const float> k, std::byte* unit, uint32_t place) {
  int8_t codes[kMaxHeadDim];
  const HeadExtent extent = MeasureHead(k);
  const float scale = RoundHead(k, extent, extent.group_norm / kMaxKeyNorm, codes);
  std::memcpy(unit + ScaleOffset(k.size(), place), &scale, sizeof(scale));
  for (size_t d = 0; d < k.size(); d += 4) {
    uint32_t four;
    std::memcpy(&four, codes + d, sizeof(four));
    four ^= 0x80808080;  // Adds 128 to each code.
    std::memcpy(unit + KeyOffset(place, d), &four, sizeof(four));
  }
}

void WriteR8Value(std::span<const float> v, std::byte* unit, uint32_t place) {
  int8_t codes[kMaxHeadDim];
  const float scale = RoundHead(v, MeasureHead(v), 0, codes);
  std::memcpy(unit + ScaleOffset(v.size(), place), &scale, sizeof(scale));
  for (size_t d = 0; d < v.size(); ++d)
    unit[ValueOffset(place, d)] = static_cast<std::byte>(codes[d]);
}

float StoredR8Key(uint32_t head_dim, const std::byte* unit, uint32_t place, uint32_t channel) {
  return Decode(head_dim, unit, place, unit[KeyOffset(place, channel)] ^ std::byte{128});
}

float StoredR8Value(uint32_t head_dim, const std::byte* unit, uint32_t place, uint32_t channel) {
  return Decode(head_dim, unit, place, unit[ValueOffset(place, channel)]);
}

}  // namespace kvasir
