// Attention over r8 KV on the tensor cores, for many queries that read the same KV.
//
// A warp has 16 queries, and all scores of a chunk in its registers. Lane (g, t) has queries g and
// g + 8, and tokens 4 t to 4 t + 3 of every unit. So it reads stored keys and values 16 bytes at a
// time, the CPU's order of 16 lanes takes few shuffles, and the weights become Mma's operand in place.
#ifndef KVASIR_GPU_KERNELS_ATTEND_TENSOR_H_
#define KVASIR_GPU_KERNELS_ATTEND_TENSOR_H_

#include "gpu/kernels/attend_r8.h"

namespace kvasir::gpu {

template <bool kHasCap>
class TensorAttention {
 public:
  __device__ static void Run(const AttendParams& p) {
    const AttendBlock block(p);
    if (block.is_empty()) return;
    TensorAttention warp(p, block);
    warp.Attend();
  }

 private:
  using Ring = KvRing<R8Keys, R8Values, kTensorQueries.slots>;
  using Words = Vector<uint32_t, 4>;
  static constexpr uint32_t kStripBytes = Ring::kStripBytes;
  // One query's numbers for the lane's tokens: by span, four of each of its two units.
  using Scores = float[kSpans][8];

  struct Weights {
    uint32_t codes[kSpans][2];
    uint32_t factors[kSpans];
    float scale;
    Blend blend;
  };

  __device__ TensorAttention(const AttendParams& p, const AttendBlock& block)
      : p_(p),
        block_(block),
        ring_(p.site, block),
        queries_{block.QueryAt(Warp() * 16 + Lane() / 4),
                 block.QueryAt(Warp() * 16 + Lane() / 4 + 8)} {}

  // The warp's shared memory: its queries, and then its sums of values so far.
  __device__ uint8_t* Codes() const {
    constexpr AttendShape kShape = kTensorQueries;  // The device has no global constants.
    return SharedMemory() + kShape.ring_bytes(p_.site) + Warp() * kShape.warp_bytes(p_.site);
  }
  __device__ RoundedQuery Numbers(int h) const {
    return NumbersOf(Codes() + (Lane() / 4 + 8 * h) * p_.site.query_bytes(), p_.site.head_dim);
  }

  __device__ void Attend() {
    block_.CopyQueries(queries_[0], 8, 4, Codes());
    block_.CopyQueries(queries_[1], 8, 4, Codes() + 8 * p_.site.query_bytes());
    ring_.Start();
    Softmax merged[2] = {NoTokens(), NoTokens()};
    for (uint32_t chunk = block_.first_chunk(); chunk < block_.end_chunk(); ++chunk) {
      if (Warp() * 16 >= block_.query_count()) {
        for (uint32_t i = 0; i < 2 * R8Keys::SliceCount(p_.site.head_dim); ++i) ring_.NextSlice();
        continue;
      }
      const bool begins = block_.piece().merges == 0 || chunk == block_.first_chunk();
      const bool ends = block_.piece().merges == 0 || chunk + 1 == block_.end_chunk();
      Scores scores[2];
      Score(scores);
      const uint8_t* const slice = ring_.NextSlice();
      Weights weights[2];
#pragma unroll
      for (int h = 0; h < 2; ++h) {
        if (begins) merged[h] = NoTokens();
        const Softmax next = Weigh(scores[h], Numbers(h).scale,
                                   queries_[h].SeenIn(chunk, p_.window), slice, weights[h]);
        weights[h].blend = Merge(merged[h], next);
        if (ends && queries_[h].exists && Lane() % 4 == 0) {
          p_.states.softmaxes[block_.StateOf(queries_[h], chunk)] = merged[h];
        }
      }
      SumValues(slice, weights, chunk, begins, ends);
    }
  }

  // Column g of each Mma is a token of quarter g / 2 of unit g % 2.
  __device__ void Score(Scores (&scores)[2]) {
    const uint32_t g = Lane() / 4, t = Lane() % 4;
    const uint8_t* slice = ring_.NextSlice();
    // As floats, sums that begin like this are kRoundShift plus the true sums.
    const int32_t starts[2] = {Numbers(0).start + kRoundShiftBits,
                               Numbers(1).start + kRoundShiftBits};
    int32_t sums[kSpans][4][4];
#pragma unroll
    for (int n = 0; n < kSpans * 16; ++n) sums[n / 16][n / 4 % 4][n % 4] = starts[n % 4 / 2];
    const auto add = [&](uint32_t first) {
      const uint4 a =
          LoadMatrices(Codes() + Lane() % 16 * p_.site.query_bytes() + Lane() / 16 * 16 + first);
      const uint8_t* const own =
          slice + g % 2 * kStripBytes + first % 64 * 16 + Swizzle(t * 64 + g / 2 * 16);
#pragma unroll
      for (int span = 0; span < kSpans; ++span) {
        const Words low = At<Words>(own, span * 2 * kStripBytes);
        const Words high = At<Words>(own, span * 2 * kStripBytes + 256);
#pragma unroll
        for (int i = 0; i < 4; ++i) MmaUnsignedB(sums[span][i], a, low[i], high[i]);
      }
    };
    add(0);
#pragma unroll 1
    for (uint32_t first = 32; first < p_.site.head_dim; first += 32) {
      if (first % 64 == 0) slice = ring_.NextSlice();
      add(first);
    }
#pragma unroll
    for (int unit = 0; unit < 2 * kSpans; ++unit) {
      const Four scales = At<Four>(slice, unit * kStripBytes + R8Keys::kScales + t * 16);
#pragma unroll
      for (int n = 0; n < 8; ++n) {
        const int h = n / 4, i = n % 4;
        const auto sum = static_cast<uint32_t>(sums[unit / 2][i][2 * h + unit % 2]);
        scores[h][unit / 2][unit % 2 * 4 + i] = (FloatOfBits(sum) - kRoundShift) * scales[i];
      }
    }
  }

  // Bit n says whether the query sees the token of the lane's number n.
  __device__ static uint64_t MaskOf(Seen seen) {
    const auto below = [](int32_t token) {
      const int32_t own =
          Smaller(Larger(token - static_cast<int32_t>(Lane() % 4 * 4), 0), kChunkTokens);
      const int32_t count = own / 16 * 4 + Smaller(own % 16, 4);
      return count == 64 ? ~uint64_t{0} : (uint64_t{1} << count) - 1;
    };
    return below(seen.end) & ~below(seen.begin);
  }

  // Replaces the numbers of the tokens that the query does not see.
  __device__ static void Hide(Scores& x, Seen seen, float value) {
    if (seen.HasAll(0, kChunkTokens)) return;
    const uint64_t mask = MaskOf(seen);
#pragma unroll
    for (int n = 0; n < kSpans * 8; ++n) {
      const auto word = static_cast<uint32_t>(mask >> n / 32 * 32);
      x[n / 8][n % 8] = math::Select((word & 1u << n % 32) != 0, x[n / 8][n % 8], value);
    }
  }

  // The sum of the heavier group of a span's weights, in all four lanes of the query.
  __device__ static float HeavierGroup(const float (&x)[8]) {
    const bool is_late = (Lane() & 2) != 0;  // These two lanes get the second group.
    float folded[2];
#pragma unroll
    for (int i = 0; i < 2; ++i) {
      const float first = x[i] + x[i + 4], second = x[i + 2] + x[i + 6];
      folded[i] = (is_late ? second : first) + Across(is_late ? first : second, 2);
      folded[i] += Across(folded[i], 1);
    }
    const float group = folded[0] + folded[1];
    return MaxOrNan(group, Across(group, 2));
  }

  __device__ Softmax Weigh(Scores& x, float query_scale, Seen seen, const uint8_t* slice,
                           Weights& weights) const {
    float scale = p_.scale * query_scale;
    if constexpr (kHasCap) {
#pragma unroll
      for (int n = 0; n < kSpans * 8; ++n)
        x[n / 8][n % 8] = math::Tanh(x[n / 8][n % 8] * (scale / p_.cap));
      scale = p_.cap;
    }
    Hide(x, seen, -kInfinity);
    float maxima[4] = {x[0][0], x[0][1], x[0][2], x[0][3]}, sums[4] = {};
#pragma unroll
    for (int n = 4; n < kSpans * 8; ++n) maxima[n % 4] = fmaxf(maxima[n % 4], x[n / 8][n % 8]);
    const float max =
        MaxOfLanes<2>(fmaxf(fmaxf(maxima[0], maxima[1]), fmaxf(maxima[2], maxima[3])));
    const R8Exponential exponential(scale, max);
#pragma unroll
    for (int span = 0; span < kSpans; ++span) {
      const float counts = seen.HasAny(span * kSpanTokens, kSpanTokens) ? 1 : 0;
      const auto scales = [&](int unit) {
        return At<Four>(slice,
                        (2 * span + unit) * kStripBytes + R8Values::kScales + Lane() % 4 * 16);
      };
      const Four early_scales = scales(0), late_scales = scales(1);
#pragma unroll
      for (int i = 0; i < 4; ++i) {
        const float early = exponential(x[span][i]), late = exponential(x[span][i + 4]);
        sums[i] = fmaf(early + late, counts, sums[i]);
        x[span][i] = early * early_scales[i];
        x[span][i + 4] = late * late_scales[i];
      }
    }
    Hide(x, seen, 0);
    RoundWeights(x, weights);
#pragma unroll
    for (float& sum : sums) sum = SumOfLanes<2>(sum);
    if (!seen.empty()) return {max * scale, (sums[0] + sums[2]) + (sums[1] + sums[3])};
#pragma unroll
    for (uint32_t& factor : weights.factors) factor = 0;
    weights.scale = kNoValue;
    return NoTokens();
  }

  __device__ static void RoundWeights(const Scores& x, Weights& weights) {
    float heavier[kSpans];
#pragma unroll
    for (int span = 0; span < kSpans; ++span) heavier[span] = HeavierGroup(x[span]);
    const R8Factors factors(heavier);
    weights.scale = factors.scale();
#pragma unroll
    for (int first = 0; first < kSpans; first += 4) {  // The four lanes share the divisions.
      const float own_to_code = factors.ToCode(ElementOfLane<4>(heavier + first));
#pragma unroll
      for (int span = first; span < first + 4; ++span) {
        const float to_code = FromLane(own_to_code, Lane() / 4 * 4 + span % 4);
        weights.factors[span] = factors.FactorOf(heavier[span]);
        weights.codes[span][0] = RoundToBytes(x[span], to_code);
        weights.codes[span][1] = RoundToBytes(x[span] + 4, to_code);
      }
    }
  }

  // Goes through the head in runs of 32 channels, of which the lane gets 8 t to 8 t + 7.
  __device__ void SumValues(const uint8_t* slice, const Weights (&weights)[2], uint32_t chunk,
                            bool begins, bool ends) {
    const uint32_t g = Lane() / 4, t = Lane() % 4, dim = p_.site.head_dim;
#pragma unroll 1
    for (uint32_t first = 0; first < dim; first += 32) {
      if (first % 64 == 0 && first > 0) slice = ring_.NextSlice();
      const uint8_t* const own =
          slice + first % 64 * 16 + Swizzle(g / 4 * 256 + t * 64 + g % 4 * 16);
      uint32_t totals[4][4] = {};  // [h, half of the lane's channels][channel]
#pragma unroll
      for (int span = 0; span < kSpans; ++span) {
        const uint32_t(&low)[2] = weights[0].codes[span], (&high)[2] = weights[1].codes[span];
        const Words early = At<Words>(own, 2 * span * kStripBytes);
        const Words late = At<Words>(own, (2 * span + 1) * kStripBytes);
#pragma unroll
        for (int i = 0; i < 4; ++i) {
          int32_t sums[4] = {};
          MmaUnsignedA(sums, {low[0], high[0], low[1], high[1]}, early[i], late[i]);
#pragma unroll
          for (int n = 0; n < 4; ++n)
            totals[n][i] += static_cast<uint32_t>(sums[n]) * weights[n / 2].factors[span];
        }
      }
      Four* const kept = &At<Four>(Codes(), 16 * p_.site.query_bytes() + first * 64) + Lane();
#pragma unroll
      for (int n = 0; n < 4; ++n) {
        const Weights& by = weights[n / 2];
        Four values = {{kNoValue, kNoValue, kNoValue, kNoValue}};
        if (!begins) values = kept[32 * n];
#pragma unroll
        for (int i = 0; i < 4; ++i) {
          const float next = static_cast<float>(static_cast<int32_t>(totals[n][i])) * by.scale;
          values[i] = fmaf(next, by.blend.gain, values[i] * by.blend.keep);
        }
        const uint32_t channel = first + 8 * t + n % 2 * 4;
        kept[32 * n] = values;
        if (ends && queries_[n / 2].exists && channel < dim) {
          At<Four>(p_.states.values + block_.StateOf(queries_[n / 2], chunk) * dim + channel) =
              values;
        }
      }
    }
  }

  const AttendParams& p_;
  const AttendBlock& block_;
  Ring ring_;
  const Query queries_[2];
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ATTEND_TENSOR_H_
