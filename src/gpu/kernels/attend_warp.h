// Attention without tensor cores, for all KV types. A warp has a few queries, and goes through each
// chunk in two steps. A class of keys leaves the scores in shared memory, and a class of values
// turns them into a state. Those are in attend_halves.h, attend_ints.h and attend_r8.h.
#ifndef KVASIR_GPU_KERNELS_ATTEND_WARP_H_
#define KVASIR_GPU_KERNELS_ATTEND_WARP_H_

#include "gpu/kernels/attend_block.h"

namespace kvasir::gpu {

// For the scores, a lane has eight neighbouring tokens of one unit.
__device__ inline uint32_t ScoredUnit() { return Lane() % 16; }
__device__ inline uint32_t ScoredHalf() { return Lane() / 16; }

// Lane i keeps the numbers of query i % kQueries. All lanes must call the methods together.
template <AttendShape kShape>
class QueryWarp {
 public:
  static constexpr int kQueries = kShape.queries;

  __device__ QueryWarp(const AttendParams& p, const AttendBlock& block)
      : p_(p),
        block_(block),
        own_(block.QueryAt(Warp() * kQueries + Lane() % kQueries)),
        room_(SharedMemory() + kShape.ring_bytes(p.site) + Warp() * kShape.warp_bytes(p.site)) {}

  __device__ void CopyQueries() const { block_.CopyQueries(own_, kQueries, 1, queries()); }

  __device__ void BeginChunk(uint32_t chunk) {
    chunk_ = chunk;
    seen_ = own_.SeenIn(chunk, p_.window);
    if (block_.piece().merges == 0) merged_ = NoTokens();
    by_any_ = {Reduce<kQueries / 2>(seen_.begin, Smaller), Reduce<kQueries / 2>(seen_.end, Larger)};
    by_all_ = {Reduce<kQueries / 2>(seen_.begin, Larger), Reduce<kQueries / 2>(seen_.end, Smaller)};
    if (Warp() * kQueries >= block_.query_count()) by_any_ = {};
  }

  __device__ const AttendParams& params() const { return p_; }
  __device__ uint32_t dim() const { return p_.site.head_dim; }
  __device__ uint32_t chunk() const { return chunk_; }
  __device__ uint32_t kv_head() const { return block_.kv_head(); }
  __device__ const Query& own_query() const { return own_; }

  // What query q sees of the chunk, and what any and all of them see.
  __device__ Seen seen(int q) const { return {Of(q, seen_.begin), Of(q, seen_.end)}; }
  __device__ Seen by_any() const { return by_any_; }
  __device__ Seen by_all() const { return by_all_; }
  __device__ bool is_idle() const { return by_any_.empty(); }

  // In shared memory.
  __device__ float* scores(int q) const { return &At<float>(room_) + q * kChunkTokens; }
  __device__ uint8_t* queries() const { return room_ + kQueries * kChunkTokens * sizeof(float); }
  __device__ uint8_t* coefficients() const { return queries() + kQueries * p_.site.query_bytes(); }

  __device__ void SetScores(const Vector<float, 8> (&own)[kQueries]) const {
#pragma unroll
    for (int q = 0; q < kQueries; ++q) {
      At<Vector<float, 8>>(scores(q) + ScoredUnit() * kUnitTokens + ScoredHalf() * 8) = own[q];
    }
    __syncwarp();
  }

  // Calls weigh(q, what it sees) for each query that sees anything, and merges the Softmax that
  // this returns. Then the queries are ready for AddValues.
  template <typename Weigh>
  __device__ void WeighAll(Weigh weigh) {
    Softmax next = NoTokens();
#pragma unroll 1
    for (int q = 0; q < kQueries && !is_idle(); ++q) {
      const Seen tokens = seen(q);
      if (tokens.empty()) continue;
      const Softmax softmax = weigh(q, tokens);
      if (static_cast<int>(Lane() % kQueries) == q) next = softmax;
    }
    __syncwarp();
    action_ = !own_.exists || seen_.empty() ? kSkip : IsEmpty(merged_) ? kWrite : kMerge;
    blend_ = Merge(merged_, next);
    if (own_.exists && Lane() < kQueries)
      p_.states.softmaxes[block_.StateOf(own_, chunk_)] = merged_;
  }

  // Merges the chunk's weighted sums of some channels. A lane must have the same ones in each chunk.
  template <int kCount>
  __device__ void AddValues(int q, uint32_t channel, Vector<float, kCount> values,
                            bool stores) const {
    const uint32_t action = Of(q, action_);
    const size_t state = Of(q, static_cast<uint32_t>(block_.StateOf(own_, chunk_)));
    const Blend blend = {Of(q, blend_.keep), Of(q, blend_.gain)};
    if (action == kSkip || !stores || channel >= dim()) return;
    auto& merged = At<Vector<float, kCount>>(p_.states.values + state * dim() + channel);
    if (action == kMerge) {
      const Vector<float, kCount> before = merged;
#pragma unroll
      for (int i = 0; i < kCount; ++i)
        values[i] = fmaf(values[i], blend.gain, before[i] * blend.keep);
    }
    merged = values;
  }

 private:
  enum : uint32_t { kSkip, kWrite, kMerge };

  template <typename T>
  __device__ static T Of(int q, T own) {
    return kQueries == 1 ? own : FromLane(own, static_cast<uint32_t>(q));
  }

  const AttendParams& p_;
  const AttendBlock& block_;
  const Query own_;
  uint8_t* const room_;
  uint32_t chunk_ = 0;
  Seen seen_ = {}, by_any_ = {}, by_all_ = {};
  Softmax merged_ = NoTokens();
  Blend blend_ = {};
  uint32_t action_ = kSkip;
};

template <typename Keys, typename Values, AttendShape kShape>
__device__ void AttendByWarps(const AttendParams& p) {
  const AttendBlock block(p);
  if (block.is_empty()) return;
  KvRing<Keys, Values, kShape.slots> ring(p.site, block);
  QueryWarp<kShape> warp(p, block);
  warp.CopyQueries();
  ring.Start();
  for (uint32_t chunk = block.first_chunk(); chunk < block.end_chunk(); ++chunk) {
    warp.BeginChunk(chunk);
    Keys::Score(ring, warp);
    Values::Sum(ring, warp);
  }
}

// The softmax of all types but r8. It replaces a query's scores by its weights, which are 0 for the
// tokens that it does not see. Weights that are rounded next get a cheaper exponential.
template <bool kRounded>
__device__ inline Softmax Soften(const AttendParams& p, float* scores, Seen seen) {
  Vector<float, 8> x;
  float largest = -kInfinity;
#pragma unroll
  for (int i = 0; i < 8; ++i) x[i] = scores[32 * i + Lane()];
  if (p.cap > 0) {
#pragma unroll
    for (int i = 0; i < 8; ++i) x[i] = p.cap * math::Tanh(x[i] * (p.scale / p.cap));
  }
#pragma unroll
  for (int i = 0; i < 8; ++i) {
    if (!seen.Has(32 * i + static_cast<int32_t>(Lane()))) x[i] = -kInfinity;
    largest = fmaxf(largest, x[i]);
  }
  const float scale = p.cap > 0 ? 1.0f : p.scale;
  const float top = MaxOfLanes<16>(largest) * scale;
  if (kRounded && fabsf(top) < 0x1p17f) {
#pragma unroll
    for (int i = 0; i < 8; ++i) x[i] = fmaf(x[i], scale * kLog2E, -top * kLog2E);
    math::PowersOfTwo(x.values);
  } else {
#pragma unroll
    for (int i = 0; i < 8; ++i) x[i] = math::Exp(fmaf(x[i], scale, -top));
  }
  float sum = 0;  // Lanes 0 to 15 have the CPU's.
#pragma unroll
  for (int i = 0; i < 8; ++i) {
    scores[32 * i + Lane()] = x[i];
    sum = (sum + x[i]) + Across(x[i], 16);
  }
  return {top, FromLane(SumOfLanes<8>(sum), 0)};
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ATTEND_WARP_H_
