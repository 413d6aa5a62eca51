// Writes keys and values to their units, and rounds r8 queries. kernels/attention/stored_kv.h
// describes the bytes, and the files beside it have the CPU's form of this arithmetic.
#ifndef KVASIR_GPU_KERNELS_STORED_KV_H_
#define KVASIR_GPU_KERNELS_STORED_KV_H_

#include "gpu/kernels/heads.h"

namespace kvasir::gpu {

// Token `place` of a unit.
struct KvPlace {
  uint8_t* unit;
  uint32_t place;
  bool is_value;
};

template <uint32_t kParts>
__device__ inline void WriteHalves(Head<kParts>& head, KvPlace to) {
  head.ForOwn([&](const Four& x, uint32_t channel) {
    if (to.is_value) {
      At<uint2>(to.unit, (to.place * head.dim + channel) * 2) = {
          HalfOfFloat(x[0]) | HalfOfFloat(x[1]) << 16, HalfOfFloat(x[2]) | HalfOfFloat(x[3]) << 16};
      return;
    }
#pragma unroll
    for (uint32_t i = 0; i < 4; ++i) {
      At<uint16_t>(to.unit, ((channel + i) * kUnitTokens + to.place) * 2) =
          static_cast<uint16_t>(HalfOfFloat(x[i]));
    }
  });
}

// Four codes of a key lie side by side. Those of a value lie four bytes apart, from `value_offset` on.
__device__ inline void WriteBytes(uint32_t codes, uint32_t channel, uint32_t value_offset,
                                  KvPlace to) {
  if (!to.is_value) {
    At<uint32_t>(to.unit, channel * kUnitTokens + to.place * 4) = codes;
    return;
  }
#pragma unroll
  for (uint32_t i = 0; i < 4; ++i) {
    to.unit[value_offset + 4 * i + to.place % 4] = static_cast<uint8_t>(codes >> 8 * i);
  }
}

// --- r8 ---

// The scale of a head's codes, which is NaN if the head is not finite. A group of 16 codes may have
// the norm `max_norm`, and two neighbours the sum `max_pair`. `room` has HeadRoomFloats.
template <uint32_t kParts>
__device__ inline float R8Scale(Head<kParts>& head, float max_norm, float max_pair, float* room) {
  float channel = 0, pair = 0;  // Both are squares.
  __syncwarp();
  head.ForParts([&](const Four& x, uint32_t first) {
    At<Four>(room + first + first / 32 * 4) = x;
#pragma unroll
    for (int i = 0; i < 4; i += 2) {
      channel = fmaxf(channel, fmaxf(x[i] * x[i], x[i + 1] * x[i + 1]));
      pair = fmaxf(pair, (x[i] + x[i + 1]) * (x[i] + x[i + 1]));
    }
  });
  __syncwarp();
  float group = 0, total = 0;
#pragma unroll
  for (uint32_t pass = 0; pass < 128 * kParts; pass += 256) {
    float own = 0;  // Four lanes have a span of 32 channels.
    if (pass + Lane() / 4 * 32 < head.dim) {
#pragma unroll
      for (uint32_t i = 0; i < 32; i += 4) {
        const float x = room[(pass / 32 + Lane() / 4) * 36 + i + Lane() % 4];
        own += x * x;
      }
    }
    own += Across(own, 1);
    for (uint32_t first = 0; first < 256 && pass + first < head.dim; first += 32) {
      total += FromLane(own, first / 8 + Lane() % 4);
    }
    group = fmaxf(group, own);
  }
  const bool is_finite = IsFinite(total + Across(total, 2));
  // Three lanes share the slow roots and divisions.
  channel = MaxOfLanes<16>(channel);
  pair = MaxOfLanes<16>(pair);
  group = MaxOfLanes<16, 2>(group);
  const uint32_t which = Lane() % 4;
  const float least = sqrtf(which == 0   ? group
                            : which == 1 ? pair
                                         : channel) /
                      (which == 0   ? max_norm
                       : which == 1 ? max_pair
                                    : 127);
  const float scale = fmaxf(MaxOfLanes<2>(least), 0x1p-60f);
  return is_finite ? scale : kNan;
}

__device__ inline uint32_t R8Codes(const Four& x, float scale) {
  return scale > 0 ? RoundToBytes(&x[0], 1 / scale) : 0;
}

template <uint32_t kParts>
__device__ inline void WriteR8Query(Head<kParts>& head, uint8_t* to, float* room) {
  const float scale = R8Scale(head, 166, 127, room);
  const uint32_t padded = RoundUp(head.dim, 64);
  int32_t sum = 0;
  head.ForParts([&](const Four& x, uint32_t channel) {
    const uint32_t codes = R8Codes(x, scale);
    sum = DotBytes(0x01010101, codes, sum);
    if (channel < padded) At<uint32_t>(to, channel) = codes;
  });
  sum = SumOfLanes<16>(sum);
  if (Lane() == 0) At<RoundedQuery>(to, padded) = {scale, -128 * sum};
}

template <uint32_t kParts>
__device__ inline void WriteR8(Head<kParts>& head, KvPlace to, float* room) {
  const float scale = R8Scale(head, to.is_value ? kInfinity : 192, kInfinity, room);
  if (Lane() == 0) At<float>(to.unit, head.dim * kUnitTokens + to.place * 4) = scale;
  head.ForOwn([&](const Four& x, uint32_t channel) {
    WriteBytes(R8Codes(x, scale) ^ (to.is_value ? 0 : 0x80808080), channel,
               channel / 16 * 256 + to.place / 4 * 64 + channel % 16 * 4, to);
  });
}

// --- int8 and int4 ---

constexpr uint16_t kHalfNan = 0x7E00;

__device__ inline float Clamp(float x, float low, float high) { return fminf(fmaxf(x, low), high); }
__device__ inline uint16_t FiniteHalf(float x) {
  return IsFinite(x) ? static_cast<uint16_t>(HalfOfFloat(Clamp(x, -65504, 65504))) : kHalfNan;
}
__device__ inline float InverseOfHalf(uint16_t half) {
  return FloatOfHalf(half) > 0 ? 1.0f / FloatOfHalf(half) : 0;
}

// The extremes of some values. Of equal ones the first counts, which decides the sign of a zero.
struct Extremes {
  float low = kInfinity, high = -kInfinity;
  float magnitude = 0;  // NaN if any value is.

  __device__ void Add(const Extremes& later) {
    low = later.low < low ? later.low : low;
    high = high < later.high ? later.high : high;
    magnitude = MaxOrNan(magnitude, later.magnitude);
  }
  __device__ void Add(float x) { Add({x, x, fabsf(x)}); }
};

// Those of the lane's group of 64 channels.
__device__ inline Extremes ExtremesOfGroup(const Four& x, bool exists) {
  Extremes all;
#pragma unroll
  for (int i = 0; i < 4 && exists; ++i) all.Add(x[i]);
#pragma unroll
  for (uint32_t lanes = 1; lanes < 16; lanes *= 2) {
    const auto of = [&](uint32_t lane) {
      return Extremes{FromLane(all.low, lane), FromLane(all.high, lane),
                      FromLane(all.magnitude, lane)};
    };
    const Extremes later = of(Lane() | lanes);
    all = of(Lane() & ~lanes);
    all.Add(later);
  }
  return all;
}

// What the codes 0 to 15 of int4 stand for.
struct NibbleRange {
  __device__ explicit NibbleRange(const Extremes& values) {
    if (!IsFinite(values.magnitude)) return;
    minimum = FiniteHalf(values.low);
    const float width = values.high - FloatOfHalf(minimum);
    scale = FiniteHalf((width < 0 ? 0 : width) / 15.0f);
  }
  __device__ uint32_t CodeOf(float x) const {
    if (minimum == kHalfNan) return 0;
    return BitsOf(Clamp((x - FloatOfHalf(minimum)) * InverseOfHalf(scale), 0, 15) + kRoundShift) &
           15;
  }

  uint16_t scale = kHalfNan, minimum = kHalfNan;
};

template <uint32_t kParts>
__device__ inline void WriteInt8(Head<kParts>& head, KvPlace to) {
  head.ForParts([&](Four x, uint32_t channel) {
    const float largest = ExtremesOfGroup(x, channel < head.dim).magnitude;
    if (channel >= head.dim) return;
    const uint16_t scale = FiniteHalf(largest / 127.0f);
    const float inverse = InverseOfHalf(scale);
#pragma unroll
    for (int i = 0; i < 4; ++i) x[i] = IsFinite(largest) ? Clamp(x[i] * inverse, -127, 127) : 0;
    WriteBytes(RoundToBytes(&x[0], 1) ^ 0x80808080, channel,
               (to.place / 4 * head.dim + channel) * 4, to);
    if (channel % kScaleGroup != 0) return;
    At<uint16_t>(to.unit, head.dim * kUnitTokens + channel / 2 + to.place * 2) = scale;
  });
}

template <uint32_t kParts>
__device__ inline void WriteInt4Value(Head<kParts>& head, KvPlace to) {
  head.ForParts([&](const Four& x, uint32_t channel) {
    const NibbleRange range(ExtremesOfGroup(x, channel < head.dim));
    if (channel >= head.dim) return;
    // Eight tokens share a word, and other warps write the other seven.
    uint32_t* const words = &At<uint32_t>(to.unit, (to.place / 8 * head.dim + channel) * 4);
    const uint32_t shift = to.place % 4 * 8 + to.place % 8 / 4 * 4;
#pragma unroll
    for (int i = 0; i < 4; ++i) {
      atomicAnd(words + i, ~(15u << shift));
      atomicOr(words + i, range.CodeOf(x[i]) << shift);
    }
    if (channel % kScaleGroup != 0) return;
    uint8_t* const scale = to.unit + head.dim * kUnitTokens / 2 + channel / 2 + to.place * 2;
    At<uint16_t>(scale) = range.scale;
    At<uint16_t>(scale, ScaleGroups(head.dim) * kUnitTokens * 2) = range.minimum;
  });
}

// Quantizes a channel of a complete unit of int4 keys, and the one that shares its bytes.
__device__ inline void WriteInt4Keys(const uint8_t* halves, uint32_t dim, uint32_t channel,
                                     uint8_t* unit) {
  uint32_t codes[kUnitTokens] = {};
#pragma unroll
  for (uint32_t shift = 0; shift < 8; shift += 4) {
    const auto values =
        At<Vector<uint16_t, kUnitTokens>>(halves, (channel + shift) * kUnitTokens * 2);
    Extremes extremes;
#pragma unroll
    for (uint32_t t = 0; t < kUnitTokens; ++t) extremes.Add(FloatOfHalf(values[t]));
    const NibbleRange range(extremes);
#pragma unroll
    for (uint32_t t = 0; t < kUnitTokens; ++t)
      codes[t] |= range.CodeOf(FloatOfHalf(values[t])) << shift;
    At<uint16_t>(unit, dim * 8 + (channel + shift) * 2) = range.scale;
    At<uint16_t>(unit, dim * 10 + (channel + shift) * 2) = range.minimum;
  }
#pragma unroll
  for (uint32_t t = 0; t < kUnitTokens; ++t) {
    unit[channel / 8 * 64 + t * 4 + channel % 4] = static_cast<uint8_t>(codes[t]);
  }
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_STORED_KV_H_
