// Keys and values in half precision, for attend_warp.h. Each sum is one chain of fused multiply-adds,
// so the tensor cores cannot help. A lane keeps a tile of sums in registers instead.
#ifndef KVASIR_GPU_KERNELS_ATTEND_HALVES_H_
#define KVASIR_GPU_KERNELS_ATTEND_HALVES_H_

#include "gpu/kernels/attend_warp.h"

namespace kvasir::gpu {

template <int kCount>
__device__ inline Vector<float, kCount> LoadHalves(const uint8_t* halves) {
  const auto words = At<Vector<uint32_t, kCount / 2>>(halves);
  Vector<float, kCount> floats;
#pragma unroll
  for (int i = 0; i < kCount / 2; ++i) {
    floats[2 * i] = FloatOfHalf(words[i]);
    floats[2 * i + 1] = FloatOfHighHalf(words[i]);
  }
  return floats;
}

// A slice has 32 channels of all units.
struct HalfKeys {
  static constexpr KvType kType = KvType::kF16;

  __device__ static uint32_t SliceCount(uint32_t dim) { return DivideUp(dim, 32); }
  __device__ static uint32_t UnitOf(uint32_t /*slice*/, uint32_t strip) { return strip; }
  __device__ static Source SourceOf(uint32_t slice, uint32_t /*strip*/, uint32_t line,
                                    uint32_t byte, uint32_t dim) {
    return {size_t{slice * 1024 + byte} + line * 128, slice * 32 + line / 4 * 16 < dim};
  }

  // Adds `channels` channels of a unit to the scores of a lane's tokens. The queries are `dim` apart.
  template <int kQueries>
  __device__ static void AddChannels(const uint8_t* unit, const float* queries, uint32_t dim,
                                     uint32_t channels, Vector<float, 8> (&scores)[kQueries]) {
    constexpr uint32_t kAtOnce = kQueries <= 2 ? 16 : 8;
#pragma unroll 1
    for (uint32_t first = 0; first < channels; first += kAtOnce) {
#pragma unroll
      for (uint32_t i = 0; i < kAtOnce; i += 4) {
        AddFourChannels(unit + (first + i) * 32, queries + first + i, dim, scores);
      }
    }
  }

  template <typename Ring, typename Queries>
  __device__ static void Score(Ring& ring, const Queries& warp) {
    Vector<float, 8> scores[Queries::kQueries] = {};
    for (uint32_t first = 0; first < warp.dim(); first += 32) {
      const uint8_t* const unit = ring.NextSlice() + ScoredUnit() * Ring::kStripBytes;
      if (warp.is_idle()) continue;
      AddChannels(unit, &At<float>(warp.queries()) + first, warp.dim(),
                  warp.dim() - first < 32 ? 16 : 32, scores);
    }
    warp.SetScores(scores);
  }

 private:
  template <int kQueries>
  __device__ static void AddFourChannels(const uint8_t* lines, const float* queries, uint32_t dim,
                                         Vector<float, 8> (&scores)[kQueries]) {
    Four factors[kQueries];
#pragma unroll
    for (int q = 0; q < kQueries; ++q) factors[q] = At<Four>(queries + q * dim);
#pragma unroll
    for (int i = 0; i < 4; ++i) {
      const Vector<float, 8> keys = LoadHalves<8>(lines + i * 32 + ScoredHalf() * 16);
#pragma unroll
      for (int n = 0; n < 8 * kQueries; ++n) {
        scores[n / 8][n % 8] = fmaf(factors[n / 8][i], keys[n % 8], scores[n / 8][n % 8]);
      }
    }
  }
};

// A lane has kChannels channels. So a head is summed in passes of 32 kChannels, and a slice has
// some tokens of one pass.
template <int kChannels>
struct HalfValues {
  static constexpr KvType kType = KvType::kF16;
  static constexpr uint32_t kPassChannels = 32 * kChannels;
  static constexpr uint32_t kTokenBytes = 2 * kPassChannels;
  static constexpr uint32_t kStripTokens = 1024 / kTokenBytes;
  static constexpr uint32_t kSliceTokens = kStrips * kStripTokens;
  static constexpr uint32_t kPassSlices = kChunkTokens / kSliceTokens;

  __device__ static uint32_t SliceCount(uint32_t dim) {
    return DivideUp(dim, kPassChannels) * kPassSlices;
  }
  __device__ static uint32_t UnitOf(uint32_t slice, uint32_t strip) {
    return (slice % kPassSlices * kSliceTokens + strip * kStripTokens) / kUnitTokens;
  }
  __device__ static Source SourceOf(uint32_t slice, uint32_t strip, uint32_t line, uint32_t byte,
                                    uint32_t dim) {
    const uint32_t first =
        strip * kStripTokens % kUnitTokens * dim + slice / kPassSlices * kPassChannels;
    const uint32_t token = line * 128 / kTokenBytes, channel = line * 64 % kPassChannels;
    return {size_t{first * 2 + byte} + size_t{token * dim * 2} + channel * 2,
            slice / kPassSlices * kPassChannels + channel + byte / 2 < dim};
  }

  template <typename Ring, typename Queries>
  __device__ static void Sum(Ring& ring, Queries& warp) {
    warp.WeighAll(
        [&](int q, Seen seen) { return Soften<false>(warp.params(), warp.scores(q), seen); });
    for (uint32_t pass = 0; pass < warp.dim(); pass += kPassChannels) {
      Vector<float, kChannels> sums[Queries::kQueries] = {};
      for (int32_t first = 0; first < int32_t{kChunkTokens}; first += kSliceTokens) {
        const uint8_t* unit = ring.NextSlice() + Lane() * kChannels * 2;
#pragma unroll 1
        for (int32_t token = first; token < first + int32_t{kSliceTokens}; token += kUnitTokens) {
          if (warp.by_any().HasAny(token, kUnitTokens))
            AddUnit<Ring::kStripBytes>(warp, unit, token, sums);
          unit += kUnitTokens / kStripTokens * Ring::kStripBytes;
        }
      }
#pragma unroll
      for (int q = 0; q < Queries::kQueries; ++q)
        warp.AddValues(q, pass + Lane() * kChannels, sums[q], true);
    }
  }

 private:
  template <uint32_t kStripBytes, typename Queries, int kQueries>
  __device__ static void AddUnit(const Queries& warp, const uint8_t* unit, int32_t first,
                                 Vector<float, kChannels> (&sums)[kQueries]) {
    const auto values_of = [&](uint32_t i) {
      return LoadHalves<kChannels>(unit + i / kStripTokens * kStripBytes +
                                   i % kStripTokens * kTokenBytes);
    };
    const auto add = [&](int q, float weight, const Vector<float, kChannels>& values) {
#pragma unroll
      for (int c = 0; c < kChannels; ++c) sums[q][c] = fmaf(weight, values[c], sums[q][c]);
    };
    if (warp.by_all().HasAll(first, kUnitTokens)) {
#pragma unroll
      for (uint32_t quad = 0; quad < kUnitTokens; quad += 4) {
        Four weights[kQueries];
#pragma unroll
        for (int q = 0; q < kQueries; ++q) weights[q] = At<Four>(warp.scores(q) + first + quad);
#pragma unroll
        for (int i = 0; i < 4; ++i) {
          const Vector<float, kChannels> values = values_of(quad + i);
#pragma unroll
          for (int q = 0; q < kQueries; ++q) add(q, weights[q][i], values);
        }
      }
      return;
    }
    // A weight of zero is not enough to leave a token out, because its value may be NaN.
#pragma unroll
    for (int q = 0; q < kQueries; ++q) {
      const Seen seen = warp.seen(q);
      const int32_t end = Smaller(seen.end, first + kUnitTokens);
#pragma unroll 1
      for (int32_t token = Larger(seen.begin, first); token < end; ++token) {
        add(q, warp.scores(q)[token], values_of(static_cast<uint32_t>(token - first)));
      }
    }
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ATTEND_HALVES_H_
