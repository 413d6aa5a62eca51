// Keys and values of r8, for attend_warp.h, and the parts of their softmax that attend_tensor.h
// shares. kernels/r8_attention/softmax.inl defines the arithmetic.
#ifndef KVASIR_GPU_KERNELS_ATTEND_R8_H_
#define KVASIR_GPU_KERNELS_ATTEND_R8_H_

#include "gpu/kernels/attend_warp.h"

namespace kvasir::gpu {

constexpr int kSpanTokens = 32;
constexpr int kSpans = kChunkTokens / kSpanTokens;

// A slice has 64 channels of all units. The scales of the tokens follow each strip's codes, in the
// last slice of the keys and the first one of the values.
template <bool kIsValue>
struct R8Slices {
  static constexpr KvType kType = KvType::kR8;
  static constexpr uint32_t kScales = 1024;

  __device__ static uint32_t SliceCount(uint32_t dim) { return DivideUp(dim, 64); }
  __device__ static uint32_t UnitOf(uint32_t /*slice*/, uint32_t strip) { return strip; }
  __device__ static Source SourceOf(uint32_t slice, uint32_t /*strip*/, uint32_t line,
                                    uint32_t byte, uint32_t dim) {
    if (line < 8)
      return {size_t{slice * 1024 + byte} + line * 128, slice * 64 + line / 2 * 16 < dim};
    const bool has_scales = slice == (kIsValue ? 0 : SliceCount(dim) - 1);
    return {dim * kUnitTokens + byte, has_scales && byte < 64};
  }
};

// The exponential of a score. `scale` turns scores into real ones, and `max` is the largest of them.
class R8Exponential {
 public:
  __device__ R8Exponential(float scale, float max)
      : max_(max), by_(scale * kLog2E), lowest_(-64 / by_) {}

  __device__ float operator()(float score) const {
    constexpr float kShift = kRoundShift + 127;
    const float x = MaxOrNan(lowest_, score - max_);
    const float shifted = fmaf(x, by_, kShift), r = fmaf(x, by_, kShift - shifted);
    return fmaf(fmaf(0.23986f, r, 0.70294f), r, 1) * FloatOfBits(BitsOf(shifted) << 23);
  }

 private:
  const float max_, by_, lowest_;
};

// A weight is scale() * the factor of its span * its code. Each span is given by the sum of its
// heavier group.
class R8Factors {
 public:
  __device__ explicit R8Factors(const float (&spans)[kSpans])
      : total_(2 * (((spans[0] + spans[4]) + (spans[2] + spans[6])) +
                    ((spans[1] + spans[5]) + (spans[3] + spans[7])))),
        to_factor_(2 * kFactorSum / total_) {}

  __device__ float scale() const { return total_ * (1 / (2 * kFactorSum * kMaxCodeSum)); }
  __device__ uint32_t FactorOf(float span) const { return BitsOf(Shifted(span)) - kRoundShiftBits; }
  // Turns the span's weights into codes.
  __device__ float ToCode(float span) const {
    return to_factor_ * kMaxCodeSum / (Shifted(span) - kRoundShift);
  }

 private:
  static constexpr float kFactorSum = 32000, kMaxCodeSum = 250;

  __device__ float Shifted(float span) const { return fmaf(span, to_factor_, kRoundShift + 1); }

  const float total_, to_factor_;
};

__device__ inline RoundedQuery NumbersOf(const uint8_t* query, uint32_t dim) {
  return At<RoundedQuery>(query, RoundUp(dim, 64));
}

struct R8Keys : R8Slices<false> {
  template <typename Ring, typename Queries>
  __device__ static void Score(Ring& ring, const Queries& warp) {
    constexpr int kQueries = Queries::kQueries;
    const uint32_t query_bytes = warp.params().site.query_bytes();
    int32_t sums[kQueries][8] = {};
    const uint8_t* unit = nullptr;
    for (uint32_t first = 0; first < warp.dim(); first += 64) {
      unit = ring.NextSlice() + ScoredUnit() * Ring::kStripBytes;
      if (warp.is_idle()) continue;
#pragma unroll
      for (uint32_t line = 0; line < 16; ++line) {
        const uint32_t offset = line / 4 * 256 + Swizzle(line % 4 * 64 + ScoredHalf() * 32);
        const auto keys = At<Vector<uint32_t, 8>>(unit, offset);
#pragma unroll
        for (int q = 0; q < kQueries; ++q) {
          const uint32_t codes = At<Vector<uint32_t, 4>>(
              warp.queries(), q * query_bytes + first + line / 4 * 16)[line % 4];
#pragma unroll
          for (int t = 0; t < 8; ++t) sums[q][t] = DotBytes(keys[t], codes, sums[q][t]);
        }
      }
    }
    const auto scales = At<Vector<float, 8>>(unit, kScales + ScoredHalf() * 32);
    Vector<float, 8> scores[kQueries];
#pragma unroll
    for (int q = 0; q < kQueries; ++q) {
      const int32_t start = NumbersOf(warp.queries() + q * query_bytes, warp.dim()).start;
#pragma unroll
      for (int t = 0; t < 8; ++t) scores[q][t] = static_cast<float>(sums[q][t] + start) * scales[t];
    }
    warp.SetScores(scores);
  }
};

// In a slice, a lane has quarter `quad` of each unit's tokens, for two runs of four channels.
struct R8Values : R8Slices<true> {
  template <typename Ring, typename Queries>
  __device__ static void Sum(Ring& ring, Queries& warp) {
    constexpr int kQueries = Queries::kQueries;
    const uint8_t* slice = ring.NextSlice();
    warp.WeighAll([&](int q, Seen seen) { return Weigh<Ring::kStripBytes>(warp, q, seen, slice); });
    const uint32_t quad = Lane() / 4 % 4;
    for (uint32_t first = 0; first < warp.dim(); first += 64) {
      if (first > 0) slice = ring.NextSlice();
      if (warp.is_idle()) continue;
      uint32_t totals[kQueries][8] = {};
#pragma unroll 4
      for (int span = 0; span < kSpans; ++span) {
        const uint8_t* const own = slice + 2 * span * Ring::kStripBytes + Swizzle(Lane() * 16);
        Vector<uint32_t, 4> values[2][2];
#pragma unroll
        for (int i = 0; i < 4; ++i) {
          values[i / 2][i % 2] =
              At<Vector<uint32_t, 4>>(own, i / 2 * Ring::kStripBytes + i % 2 * 512);
        }
#pragma unroll
        for (int q = 0; q < kQueries; ++q) {
          const Weights& weights = At<Weights>(warp.scores(q));
          const uint2 codes = At<uint2>(weights.codes[span][quad]);
#pragma unroll
          for (int c = 0; c < 8; ++c) {
            const int32_t early = DotBytes(codes.x, values[0][c / 4][c % 4], 0);
            totals[q][c] +=
                static_cast<uint32_t>(DotBytes(codes.y, values[1][c / 4][c % 4], early)) *
                weights.factors[span];
          }
        }
      }
#pragma unroll
      for (int n = 0; n < 2 * kQueries; ++n) {
        const int q = n / 2, run = n % 2;
        Four sums;
#pragma unroll
        for (int c = 0; c < 4; ++c) {
          const auto total = static_cast<int32_t>(SumOfLanes<8, 4>(totals[q][4 * run + c]));
          sums[c] = static_cast<float>(total) * At<Weights>(warp.scores(q)).scale;
        }
        warp.AddValues(q, first + 32 * run + Lane() / 16 * 16 + Lane() % 4 * 4, sums, quad == 0);
      }
    }
  }

 private:
  // They take the place of a query's scores.
  struct Weights {
    uint8_t codes[kSpans][4][8];  // By quarter: its four tokens in each of the two units.
    uint32_t factors[kSpans];
    float scale;
  };

  // A lane has one token of each span.
  template <uint32_t kStripBytes, typename Queries>
  __device__ static Softmax Weigh(const Queries& warp, int q, Seen seen, const uint8_t* slice) {
    const AttendParams& p = warp.params();
    const auto sees = [&](int span) {
      return seen.Has(span * kSpanTokens + static_cast<int32_t>(Lane()));
    };
    float scale = p.scale * NumbersOf(warp.queries() + q * p.site.query_bytes(), warp.dim()).scale;
    float x[kSpans], max = -kInfinity;
#pragma unroll
    for (int span = 0; span < kSpans; ++span) x[span] = warp.scores(q)[span * kSpanTokens + Lane()];
    if (p.cap > 0) {
#pragma unroll
      for (float& score : x) score = math::Tanh(score * (scale / p.cap));
      scale = p.cap;
    }
#pragma unroll
    for (int span = 0; span < kSpans; ++span) {
      if (!sees(span)) x[span] = -kInfinity;
      max = fmaxf(max, x[span]);
    }
    max = MaxOfLanes<16>(max);
    const R8Exponential exponential(scale, max);
    float sum = 0, heavier[kSpans];
#pragma unroll
    for (int span = 0; span < kSpans; ++span) {
      const float e = exponential(x[span]), pair = e + Across(e, 16);
      if (seen.HasAny(span * kSpanTokens, kSpanTokens)) sum += pair;
      const uint32_t own = (2 * span + Lane() / 16) * kStripBytes + kScales + Lane() % 16 * 4;
      x[span] = sees(span) ? e * At<float>(slice, own) : 0;
      float group = SumOfLanes<16, 4>(x[span]);
      group += Across(group, 1);
      heavier[span] = MaxOrNan(group, Across(group, 2));
    }
    const R8Factors factors(heavier);
    const float own_span = ElementOfLane<kSpans>(heavier);  // Eight lanes share the divisions.
    const float to_code = factors.ToCode(own_span);
    Weights& weights = At<Weights>(warp.scores(q));
    __syncwarp();
    if (Lane() < kSpans) weights.factors[Lane()] = factors.FactorOf(own_span);
    if (Lane() == 0) weights.scale = factors.scale();
#pragma unroll
    for (int span = 0; span < kSpans; ++span) {
      weights.codes[span][Lane() / 4 % 4][Lane() / 16 * 4 + Lane() % 4] =
          static_cast<uint8_t>(BitsOf(x[span] * FromLane(to_code, span) + kRoundShift));
    }
    return {max * scale, SumOfLanes<8>(sum)};
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ATTEND_R8_H_
