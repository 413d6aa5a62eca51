// Keys and values of int8 and int4, for attend_warp.h with one query. Queries and weights are rounded
// to 16-bit coefficients, whose products with the codes are exact (kernels/attention/quantized.inl).
// A slice has one group of 64 channels of all units, with its scales.
#ifndef KVASIR_GPU_KERNELS_ATTEND_INTS_H_
#define KVASIR_GPU_KERNELS_ATTEND_INTS_H_

#include "gpu/kernels/attend_halves.h"

namespace kvasir::gpu {

constexpr float kMaxCoefficient = 32512;
constexpr float kLeastMagnitude = 0x1p-100f;
constexpr uint32_t kNibbles = 0x0F0F0F0F;

struct GroupSlices {
  __device__ static uint32_t SliceCount(uint32_t dim) { return ScaleGroups(dim); }
  __device__ static uint32_t UnitOf(uint32_t /*slice*/, uint32_t strip) { return strip; }
};

// One group of a query, of which a lane has two channels, and what a coefficient of 1 stands for.
struct QueryGroup {
  __device__ QueryGroup(const float* query, uint32_t first, uint32_t dim)
      : width(dim - first < kScaleGroup ? dim - first : kScaleGroup),
        own(2 * Lane() < width ? At<float2>(query + first + 2 * Lane()) : float2{}) {
    const float top = MaxOfLanes<16>(fmaxf(fmaxf(fabsf(own.x), fabsf(own.y)), 0));
    inverse = top > kLeastMagnitude ? kMaxCoefficient / top : 0;
    unit = top * (1.0f / kMaxCoefficient);
  }

  uint32_t width;
  float2 own;
  float inverse, unit;
};

// Two floats to which kRoundShift was added, as 16-bit integers.
__device__ inline uint32_t PackShorts(float low, float high) {
  return __byte_perm(BitsOf(low), BitsOf(high), 0x5410);
}

struct Int8Keys : GroupSlices {
  static constexpr KvType kType = KvType::kInt8;

  __device__ static Source SourceOf(uint32_t slice, uint32_t /*strip*/, uint32_t line,
                                    uint32_t byte, uint32_t dim) {
    if (line < 8)
      return {size_t{slice * 1024 + byte} + line * 128, slice * 64 + line / 2 * 16 < dim};
    return {dim * kUnitTokens + slice * 32 + byte, byte < 32};
  }

  template <typename Ring, typename Queries>
  __device__ static void Score(Ring& ring, const Queries& warp) {
    Vector<float, 8> scores[1] = {};
    for (uint32_t first = 0; first < warp.dim(); first += kScaleGroup) {
      const uint8_t* const unit = ring.NextSlice() + ScoredUnit() * Ring::kStripBytes;
      if (warp.is_idle()) continue;
      const QueryGroup query(&At<float>(warp.queries()), first, warp.dim());
      const float2 shifted = {fmaf(query.own.x, query.inverse, kRoundShift),
                              fmaf(query.own.y, query.inverse, kRoundShift)};
      At<uint32_t>(warp.coefficients(), Lane() * 4) = PackShorts(shifted.x, shifted.y);
      const bool is_sound = IsFinite(SumOfLanes<16>(shifted.x + shifted.y));
      __syncwarp();
      int32_t sums[8] = {};
      for (uint32_t line = 0; line < query.width / 4; ++line) {
        const auto codes = At<Vector<uint32_t, 8>>(unit, line * 64 + ScoredHalf() * 32);
        const uint2 factors = At<uint2>(warp.coefficients(), line * 8);
#pragma unroll
        for (int t = 0; t < 8; ++t) sums[t] = DotShorts(factors, codes[t] ^ 0x80808080, sums[t]);
      }
      const Vector<float, 8> scales = LoadHalves<8>(unit + 1024 + ScoredHalf() * 16);
#pragma unroll
      for (int t = 0; t < 8; ++t) {
        const float by = scales[t] * (is_sound ? query.unit : kNan);
        scores[0][t] = fmaf(static_cast<float>(sums[t]), by, first == 0 ? kNoValue : scores[0][t]);
      }
    }
    warp.SetScores(scores);
  }
};

// A strip has 512 bytes of codes, then the scales and the minima of the channels. So each unit has
// coefficients of its own, which its two lanes both compute.
struct Int4Keys : GroupSlices {
  static constexpr KvType kType = KvType::kInt4;

  __device__ static Source SourceOf(uint32_t slice, uint32_t /*strip*/, uint32_t line,
                                    uint32_t byte, uint32_t dim) {
    if (line < 4) return {size_t{slice * 512 + byte} + line * 128, slice * 64 + line * 16 < dim};
    return {dim * (line == 4 ? 8 : 10) + slice * 128 + byte,
            line < 6 && slice * 64 + byte / 2 < dim};
  }

  template <typename Ring, typename Queries>
  __device__ static void Score(Ring& ring, const Queries& warp) {
    const float* const query = &At<float>(warp.queries());
    Vector<float, 8> scores[1] = {};
    for (uint32_t first = 0; first < warp.dim(); first += kScaleGroup) {
      const uint8_t* const unit = ring.NextSlice() + ScoredUnit() * Ring::kStripBytes;
      if (warp.is_idle()) continue;
      const Vector<float, 8> part =
          ScoreGroup(unit, query + first, QueryGroup(query, first, warp.dim()));
#pragma unroll
      for (int t = 0; t < 8; ++t) scores[0][t] = (first == 0 ? kNoValue : scores[0][t]) + part[t];
    }
    // The query's own unit is not quantized yet.
    const Query& own = warp.own_query();
    if (!warp.is_idle() && own.position / kUnitTokens == warp.chunk() * kStrips + ScoredUnit()) {
      const AttentionSite& site = warp.params().site;
      scores[0] = {};
      HalfKeys::AddChannels(StagedKeys(site, site.rows[own.row].staged, warp.kv_head()), query,
                            warp.dim(), warp.dim(), scores);
    }
    warp.SetScores(scores);
  }

 private:
  __device__ static Vector<float, 8> ScoreGroup(const uint8_t* unit, const float* query,
                                                const QueryGroup& group) {
    float top = 0;
    Vector<float, 16> offsets = {};  // The CPU's lanes of the query times the minima.
    for (uint32_t first = 0; first < group.width; first += 16) {
      const Vector<float, 16> scales = LoadHalves<16>(unit + 512 + first * 2);
      const Vector<float, 16> minima = LoadHalves<16>(unit + 640 + first * 2);
#pragma unroll
      for (int i = 0; i < 16; ++i) {
        top = fmaxf(top, scales[i]);
        offsets[i] = fmaf(query[first + i], minima[i], first == 0 ? kNoValue : offsets[i]);
      }
    }
#pragma unroll
    for (int n = 15; n > 0; --n) {  // Adds lanes 8, 4, 2 and 1 apart.
      const int distance = n >= 8 ? 8 : n >= 4 ? 4 : n >= 2 ? 2 : 1;
      offsets[n - distance] += offsets[n];
    }
    const float inverse = top > 0 ? 1.0f / top : 0;
    int32_t sums[8] = {};
    for (uint32_t first = 0; first < group.width; first += 8) {
      Vector<float, 8> x = LoadHalves<8>(unit + 512 + first * 2);
#pragma unroll
      for (int i = 0; i < 8; ++i)
        x[i] = fmaf(query[first + i] * group.inverse, x[i] * inverse, kRoundShift);
      const uint2 low = {PackShorts(x[0], x[1]), PackShorts(x[2], x[3])};
      const uint2 high = {PackShorts(x[4], x[5]), PackShorts(x[6], x[7])};
      const auto codes = At<Vector<uint32_t, 8>>(unit, first * 8 + ScoredHalf() * 32);
#pragma unroll
      for (int t = 0; t < 8; ++t) {
        sums[t] =
            DotShorts(high, codes[t] >> 4 & kNibbles, DotShorts(low, codes[t] & kNibbles, sums[t]));
      }
    }
    Vector<float, 8> scores;
#pragma unroll
    for (int t = 0; t < 8; ++t)
      scores[t] = fmaf(static_cast<float>(sums[t]), group.unit * top, offsets[0]);
    return scores;
  }
};

// A strip is [4 or 2 runs of tokens][64 channels][4 bytes]. The scales of the tokens follow at 1,024,
// and then the minima of int4. A lane has two channels.
template <KvType kValueType>
struct IntValues : GroupSlices {
  static constexpr KvType kType = kValueType;
  static constexpr bool kHasNibbles = kType == KvType::kInt4;
  static constexpr uint32_t kRuns = kHasNibbles ? 2 : 4;

  __device__ static Source SourceOf(uint32_t slice, uint32_t /*strip*/, uint32_t line,
                                    uint32_t byte, uint32_t dim) {
    const uint32_t channel = slice * 64 + line % 2 * 32 + byte / 4;
    if (line < 8) return {size_t{line / 2 * dim + channel} * 4, line < 2 * kRuns && channel < dim};
    const uint32_t group = slice + (byte < 32 ? 0 : ScaleGroups(dim));
    return {dim * kRuns * 4 + group * 32 + byte % 32, byte < (kHasNibbles ? 64 : 32)};
  }

  template <typename Ring, typename Queries>
  __device__ static void Sum(Ring& ring, Queries& warp) {
    warp.WeighAll(
        [&](int q, Seen seen) { return Soften<true>(warp.params(), warp.scores(q), seen); });
    const Seen seen = warp.by_any();
    for (uint32_t first = 0; first < warp.dim(); first += kScaleGroup) {
      const uint8_t* const slice = ring.NextSlice();
      if (warp.is_idle()) continue;
      const Rounding rounding =
          RoundWeights<Ring::kStripBytes>(slice, warp.scores(0), seen, warp.coefficients());
      int32_t sums[2] = {};
      for (int32_t unit = seen.begin / 16; unit * 16 < seen.end; ++unit) {
        const auto factors = At<Vector<uint2, 4>>(warp.coefficients(), unit * 32);
#pragma unroll
        for (int quad = 0; quad < 4; ++quad) {
          const int run = kHasNibbles ? quad / 2 : quad;
          const auto codes =
              At<Vector<uint32_t, 2>>(slice, unit * Ring::kStripBytes + run * 256 + Lane() * 8);
#pragma unroll
          for (int c = 0; c < 2; ++c) {
            const uint32_t bytes =
                kHasNibbles ? codes[c] >> quad % 2 * 4 & kNibbles : codes[c] ^ 0x80808080;
            sums[c] = DotShorts(factors[quad], bytes, sums[c]);
          }
        }
      }
      const auto value = [&](int c) {
        return fmaf(static_cast<float>(sums[c]), rounding.unit, rounding.offset);
      };
      warp.AddValues(0, first + 2 * Lane(), Vector<float, 2>{{value(0), value(1)}}, true);
    }
  }

 private:
  // A channel's sum is unit * (coefficients . codes) + offset.
  struct Rounding {
    float unit, offset;
  };

  // As RoundWeights of kernels/attention/weights.inl. Both halves of the warp have the CPU's lanes.
  template <uint32_t kStripBytes>
  __device__ static Rounding RoundWeights(const uint8_t* slice, const float* weights, Seen seen,
                                          uint8_t* coefficients) {
    const auto number = [&](uint32_t unit, uint32_t offset) {
      return FloatOfHalf(At<uint16_t>(slice, unit * kStripBytes + offset + Lane() % 16 * 2));
    };
    float scaled[kStrips] = {}, largest = 0, sum = 0;
#pragma unroll
    for (uint32_t unit = 0; unit < kStrips; ++unit) {
      const uint32_t token = unit * kUnitTokens + Lane() % 16;
      if (!seen.Has(static_cast<int32_t>(token))) continue;
      scaled[unit] = weights[token] * number(unit, 1024);
      largest = fmaxf(largest, scaled[unit]);
      sum = kHasNibbles ? fmaf(weights[token], number(unit, 1056), sum) : sum + scaled[unit];
    }
    largest = MaxOfLanes<8>(largest);
    sum = SumOfLanes<8>(sum);
    const float inverse =
        IsFinite(sum) && largest > kLeastMagnitude ? kMaxCoefficient / largest : 0;
#pragma unroll
    for (uint32_t unit = 0; unit < kStrips; unit += 2) {
      const float own = math::Select(Lane() < 16, scaled[unit], scaled[unit + 1]);
      At<uint16_t>(coefficients, unit * 32 + Lane() * 2) =
          static_cast<uint16_t>(BitsOf(fmaf(own, inverse, kRoundShift)));
    }
    __syncwarp();
    return {IsFinite(sum) ? largest * (1.0f / kMaxCoefficient) : kNan,
            kHasNibbles ? sum : kNoValue};
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ATTEND_INTS_H_
