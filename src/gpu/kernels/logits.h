// The kernels behind the head's products: they summarize rows of logits, and list the best of each.
#ifndef KVASIR_GPU_KERNELS_LOGITS_H_
#define KVASIR_GPU_KERNELS_LOGITS_H_

#include "gpu/kernels/numbers.h"
#include "gpu/row_params.h"

namespace kvasir::gpu {

// A lane's share of a block of logits is kLaneLogits values, 32 apart. Beyond the row, they are -infinity.
constexpr uint32_t kLaneLogits = kLogitsBlock / 32;
using LaneLogits = Vector<float, kLaneLogits>;

__device__ inline LaneLogits LoadLogits(const LogitsParams& p, uint32_t first_token) {
  LaneLogits logits;
#pragma unroll
  for (uint32_t i = 0; i < kLaneLogits; ++i) {
    const uint32_t token = first_token + 32 * i;
    logits[i] = token < p.vocab ? p.logits[size_t{blockIdx.x} * p.stride + token] : -kInfinity;
  }
  return logits;
}

// As SummarizeBlocks, whose 16 lanes add the values of both halves of the warp in turn.
__device__ inline float SumOfExponentials(const LaneLogits& logits, float largest, float factor) {
  const float shift = IsFinite(largest) ? largest : 0;
  float sum = 0;
#pragma unroll
  for (uint32_t i = 0; i < kLaneLogits; ++i) {
    const float own = math::Exp((logits[i] - shift) * factor);
    sum = sum + FromLane(own, Lane() % 16);
    sum = sum + FromLane(own, Lane() % 16 + 16);
  }
  sum = SumOfLanes<8>(sum);
  return largest == kInfinity ? 0 : sum;
}

__device__ inline void FinishLogits(const LogitsParams& p) {
  const uint32_t blocks = p.blocks(), block = blockIdx.y * kRowWarps + Warp();
  if (block >= blocks) return;
  const uint32_t first = block * kLogitsBlock + Lane();
  LaneLogits logits = LoadLogits(p, first);
  float largest = -kInfinity;
#pragma unroll
  for (uint32_t i = 0; i < kLaneLogits; ++i) {
    if (p.cap > 0 && first + 32 * i < p.vocab) {
      logits[i] = Capped(logits[i], p.cap);
      p.logits[size_t{blockIdx.x} * p.stride + first + 32 * i] = logits[i];
    }
    largest = fmaxf(largest, logits[i]);
  }
  largest = MaxOfLanes<16>(largest);
  const LogitsWish wish = p.wishes[blockIdx.x];
  const float sum = wish.wants_sums != 0 ? SumOfExponentials(logits, largest, 1) : 0;
  const float tempered = wish.inverse_temperature != 0
                             ? SumOfExponentials(logits, largest, wish.inverse_temperature)
                             : 0;
  if (Lane() != 0) return;
  float* const summary = p.summaries + size_t{blockIdx.x} * 3 * blocks + block;
  summary[0] = largest;
  summary[blocks] = sum;
  summary[2 * blocks] = tempered;
}

// Lists the best logits of a row. It sorts values into bins by their distance from the largest, and takes as
// many bins as fit: first with the blocks' maxima, and then with the logits of only those blocks.
class BestLister {
 public:
  __device__ explicit BestLister(const ListParams& p)
      : p_(p),
        blocks_(p.from.blocks()),
        maxima_(p.from.summaries + size_t{blockIdx.x} * 3 * blocks_) {}

  __device__ void List(LogitsWish wish) {
    float largest = -kInfinity;
    for (uint32_t i = Lane(); i < blocks_; i += 32) largest = fmaxf(largest, maxima_[i]);
    largest_ = MaxOfLanes<16>(largest);
    uint32_t end = EndOfFittingBins(kBins - 1, wish.best_count, [&](auto count) {
      for (uint32_t i = threadIdx.x; i < blocks_; i += blockDim.x) count(maxima_[i], 0);
    });
    end = EndOfFittingBins(end, wish.best_count, [&](auto count) { ForLogitsBefore(end, count); });
    ForLogitsBefore(end, [&](float logit, uint32_t token) {
      const uint32_t place = atomicAdd(&shared().count, 1);
      shared().ids[place] = token;
      shared().values[place] = logit;
    });
    __syncthreads();
    Send(wish);
  }

 private:
  static constexpr uint32_t kBins = ListParams::kBins;
  struct Shared {
    uint32_t bins[kBins];
    uint32_t ids[kMaxBestLogits];
    float values[kMaxBestLogits];
    uint32_t count;
  };
  static_assert(sizeof(Shared) <= ListParams::kSharedBytes);
  __device__ static Shared& shared() { return At<Shared>(SharedMemory()); }

  // 16 bins for each doubling of the distance from 2^-10 on. The last one also has all that is not finite.
  __device__ uint32_t BinOf(float logit) const {
    constexpr uint32_t kFirst = (127 - 10) << 4;
    const uint32_t order = BitsOf(fabsf(largest_ - logit)) >> 19;
    return order < kFirst ? 0 : std::min(order - kFirst, kBins - 1);
  }

  template <typename Visit>
  __device__ void ForLogitsBefore(uint32_t end, Visit visit) const {
    for (uint32_t block = Warp(); block < blocks_; block += kRowWarps) {
      if (BinOf(maxima_[block]) >= end) continue;
      const uint32_t first = block * kLogitsBlock + Lane();
      const LaneLogits logits = LoadLogits(p_.from, first);
#pragma unroll
      for (uint32_t i = 0; i < kLaneLogits; ++i) {
        if (BinOf(logits[i]) < end) visit(logits[i], first + 32 * i);
      }
    }
  }

  // How many of the first `end` bins have at most `most` values together. Each warp finds that by itself.
  template <typename ForValues>
  __device__ uint32_t EndOfFittingBins(uint32_t end, uint32_t most, ForValues for_values) const {
    for (uint32_t i = threadIdx.x; i < kBins; i += blockDim.x) shared().bins[i] = 0;
    if (threadIdx.x == 0) shared().count = 0;
    __syncthreads();
    for_values([&](float value, uint32_t) { atomicAdd(&shared().bins[BinOf(value)], 1); });
    __syncthreads();
    constexpr uint32_t kOwn = kBins / 32;
    uint32_t own = 0;
    for (uint32_t i = 0; i < kOwn; ++i) own += shared().bins[Lane() * kOwn + i];
    uint32_t sum = own;
    for (uint32_t distance = 1; distance < 32; distance *= 2) {
      const uint32_t before = FromLane(sum, (Lane() - distance) % 32);
      if (Lane() >= distance) sum += before;
    }
    sum -= own;
    uint32_t fitting = 0;
    for (uint32_t i = 0; i < kOwn; ++i) {
      sum += shared().bins[Lane() * kOwn + i];
      fitting += sum <= most ? 1 : 0;
    }
    fitting = SumOfLanes<16>(fitting);
    __syncthreads();
    return std::min(end, fitting);
  }

  __device__ void Send(LogitsWish wish) const {
    ListedRow& listed = p_.listed[blockIdx.x];
    const uint32_t count = shared().count;
    for (uint32_t i = threadIdx.x; i < count; i += blockDim.x) {
      uint32_t place = 0;
      for (uint32_t other = 0; other < count; ++other)
        place += shared().ids[other] < shared().ids[i] ? 1 : 0;
      listed.ids[place] = shared().ids[i];
      listed.values[place] = shared().values[i];
    }
    if (wish.wants_sums != 0) {
      for (uint32_t i = threadIdx.x; i < 2 * blocks_; i += blockDim.x)
        p_.summaries[size_t{blockIdx.x} * 2 * blocks_ + i] = maxima_[i];
    }
    if (Warp() != kRowWarps - 1) return;
    float mass = 0;
    for (uint32_t i = Lane(); i < blocks_ && wish.inverse_temperature != 0; i += 32) {
      mass = mass + maxima_[2 * blocks_ + i] *
                        math::Exp((maxima_[i] - largest_) * wish.inverse_temperature);
    }
    mass = SumOfLanes<16>(mass);
    if (Lane() != 0) return;
    listed.count = count;
    listed.mass = mass;
  }

  const ListParams& p_;
  const uint32_t blocks_;
  const float* const maxima_;
  float largest_ = 0;
};

__device__ inline void ListBest(const ListParams& p) {
  const LogitsWish wish = p.from.wishes[blockIdx.x];
  if (wish.best_count > 0) BestLister(p).List(wish);
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_LOGITS_H_
