// Attention over the KV blocks. Included by gpu/kernels.inl. The order of every sum is that of
// kernels/attention: chunks of 256 tokens at absolute positions, joined from left to right.
//
// A block computes up to kQueries queries: the heads that share a KV head, in each row of a tile. It loads
// each key and each value of a chunk once, into a register, and applies it to all queries.

// A softmax that is not divided yet: the sum of p * v, the largest score, the sum of p.
struct SoftmaxState {
  F32 o, max, sum;
};
GPU_INLINE void Join(SoftmaxState next, SoftmaxState& state) {
  const F32 lowest = Set1(-__builtin_inff());
  const Mask skip = (next.max == lowest) & (next.sum == Zero());
  const Mask take = (state.max == lowest) & (state.sum == Zero());
  const F32 top = Select(take | (next.max > state.max), next.max, state.max);
  const F32 keep = Exp(state.max - top);
  const F32 gain = Exp(next.max - top);
  const F32 o = Select(take, next.o, Fma(next.o, gain, state.o * keep));
  const F32 sum = Select(take, next.sum, Fma(next.sum, gain, state.sum * keep));
  state = {Select(skip, state.o, o), Select(skip, state.max, top), Select(skip, state.sum, sum)};
}

struct Nothing {};
template <bool kWanted, typename T>
struct OptionalOf {
  using Type = Nothing;
};
template <typename T>
struct OptionalOf<true, T> {
  using Type = T;
};
template <bool kWanted, typename T>
using Optional = typename OptionalOf<kWanted, T>::Type;

// Where keys or values are stored as integers, queries and weights are rounded to 16-bit coefficients, and
// their products are exact (kernels/attention/quantized.inl).
constexpr float kCoefficientMax = 32512.0f;
constexpr float kLeastMagnitude = 0x1p-100f;
constexpr uint32_t kMaxGroups = kMaxGpuHeadDim / kScaleGroup;

// Each coefficient is 256 * high + low, with two signed bytes, so that Dot4 can multiply four at a time.
template <uint32_t kCount>
struct Coefficients {
  uint32_t high[kCount / 4];
  uint32_t low[kCount / 4];
  uint32_t gap;  // Moves the next ones to another bank of shared memory.
};
// `shifted` is the coefficient plus kRoundShift.
template <uint32_t kCount>
GPU_INLINE void PutCoefficients(Coefficients<kCount>& to, I32 index, F32 shifted, Mask where) {
  const I32 value = AsInt(shifted) - 0x4B400000;
  Put(reinterpret_cast<uint8_t*>(to.high), index, (value + 128) >> 8, where);
  Put(reinterpret_cast<uint8_t*>(to.low), index, value, where);
}

struct ExactSum {
  I32 high, low;
};
// Adds four codes times the coefficients from 4 * word on. Each lane chooses which of `all` it uses.
template <uint32_t kCount>
GPU_INLINE void AddProducts(U32 codes, const Coefficients<kCount>* all, I32 which, uint32_t word,
                            ExactSum& sum) {
  const I32 at = which * static_cast<int32_t>(sizeof(*all));
  sum.high = Dot4(codes, Get<U32>(all->high + word, at), sum.high);
  sum.low = Dot4(codes, Get<U32>(all->low + word, at), sum.low);
}
// The same for eight codes of four bits. The first four are the low nibbles.
template <uint32_t kCount>
GPU_INLINE void AddNibbleProducts(U32 codes, const Coefficients<kCount>* all, I32 which,
                                  uint32_t word, ExactSum& sum) {
  AddProducts(codes & 0x0F0F0F0Fu, all, which, word, sum);
  AddProducts(codes >> 4 & 0x0F0F0F0Fu, all, which, word + 1, sum);
}
GPU_INLINE F32 TotalOf(const ExactSum& sum) {
  return ToFloat(AsSigned((AsUnsigned(sum.high) << 8) + AsUnsigned(sum.low)));
}

// Neighbouring queries lie in different banks of shared memory.
constexpr int32_t kScoreStride = kChunkTokens + 16;
// The values are summed in passes, in which each warp has 16 channels.
constexpr uint32_t kPassChannels = 16 * kHeadWarps;
constexpr uint32_t kPassGroups = kPassChannels / kScaleGroup;

// A block's shared memory. All arrays are by query, then by group of 64 channels, unless they say otherwise.
struct Queries {
  int32_t head[kQueries];   // Row in the tile * heads of a row + head in the block.
  int32_t first[kQueries];  // The positions that the query sees.
  int32_t last[kQueries];
  float score[kQueries][kScoreStride];  // Later the weights p.
  float max[kQueries];
  float sum[kQueries];
};
template <KvType kKeys>
struct QueryCoefficients {
  float unit[kQueries][kMaxGroups];
  float inverse[kQueries][kMaxGroups];
  int32_t start[kQueries][kMaxGroups];
  Optional<kKeys == kInt8, Coefficients<kMaxGpuHeadDim>[kQueries]> code;
  // For one query and group at a time, a warp has coefficients for each of its two units.
  Optional<kKeys == kInt4, Coefficients<kScaleGroup>[kHeadWarps][2]> unit_code;
};
struct ValueCoefficients {  // Weights times the scales of the values, for the groups of a pass.
  float scale[kPassGroups][kChunkTokens];
  float minimum[kPassGroups][kChunkTokens];
  float unit[kQueries][kPassGroups];
  float offset[kQueries][kPassGroups];
  int32_t start[kQueries][kPassGroups];
  Coefficients<kChunkTokens> code[kPassGroups][kQueries];
};

// The part of the attention that a block computes.
struct AttendPlace {
  const StepRow& row;  // The first one of the tile.
  const float* q;
  uint32_t kv_head;
  uint32_t queries;
  uint32_t base;   // Position of the chunk's first token.
  uint32_t begin;  // Some query sees tokens [begin, end) of the chunk.
  uint32_t end;
};

GPU_INLINE uint32_t GroupWidth(uint32_t head_dim, uint32_t group) {
  return Smaller(head_dim - group * kScaleGroup, kScaleGroup);
}

GPU_INLINE const float* QueryAt(const AttendParams& p, const AttendPlace& place,
                                const Queries& queries, uint32_t h) {
  return place.q + static_cast<uint32_t>(queries.head[h]) * p.head_dim;
}

GPU_INLINE Mask Sees(const AttendPlace& place, const Queries& queries, uint32_t h, I32 token) {
  const I32 position = token + static_cast<int32_t>(place.base);
  return (position >= queries.first[h]) & (position <= queries.last[h]);
}

// Where a lane has a token, a warp has two units. A unit that the tile does not see may not exist, so the
// other one takes its place.
GPU_INLINE bool SeesTokens(const AttendPlace& place, uint32_t warp) {
  return 32 * warp < place.end && 32 * warp + 32 > place.begin;
}
GPU_INLINE Pointers UnitsOf(const AttendParams& p, const AttendPlace& place, uint32_t warp,
                            bool is_k) {
  const auto unit = [&](uint32_t token) {
    const Unit found = UnitAt(p.kv, place.row, place.kv_head, place.base + token);
    return is_k ? found.k : found.v;
  };
  const uint32_t middle = 32 * warp + 16;
  const char* const some = unit(middle > place.begin ? middle - 16 : middle);
  return Halves(some, middle < place.end ? unit(middle) : some);
}

// --- Scores, before the scale. A lane has a token, and adds up its scores in shared memory. ---

// The unit of each query's coefficients, and for int8 keys the coefficients.
template <KvType kKeys>
GPU_INLINE void RoundQuery(const AttendParams& p, const float* q, uint32_t h, uint32_t g,
                           QueryCoefficients<kKeys>& to) {
  const uint32_t first = g * kScaleGroup;
  const int width = static_cast<int>(GroupWidth(p.head_dim, g));
  F32 value[2];
  F32 largest = Zero();
  GPU_UNROLL
  for (int i = 0; i < 2; ++i) {
    const Mask inside = Lane() + 32 * i < width;
    const I32 at = SelectInt(inside, Lane() + 32 * i, SetInt(0)) * 4;
    value[i] = Select(inside, Get<F32>(q + first, at), Zero());
    largest = Max(Zero() - NegAbs(value[i]), largest);
  }
  const F32 top = Reduce(largest, [](F32 a, F32 b) { return Max(a, b); });
  const F32 inverse = Select(top > Set1(kLeastMagnitude), Set1(kCoefficientMax) / top, Zero());
  F32 unit = top * Set1(1.0f / kCoefficientMax);
  if constexpr (kKeys == kInt8) {
    F32 sum = Zero();
    GPU_UNROLL
    for (int i = 0; i < 2; ++i) {
      const F32 shifted = Fma(value[i], inverse, Set1(kRoundShift));
      sum = sum + (shifted - Set1(kRoundShift));
      PutCoefficients(to.code[h], Lane() + (static_cast<int32_t>(first) + 32 * i), shifted,
                      Lane() + 32 * i < width);
    }
    const F32 total = Reduce(sum, [](F32 a, F32 b) { return a + b; });  // Exact, or NaN.
    const Mask sound = total == total;
    // A stored code is its value plus 128. The sum is an integer below 2^22.
    const I32 codes = AsInt(Select(sound, total, Zero()) + Set1(kRoundShift)) - 0x4B400000;
    unit = Select(sound, unit, total);
    Put(to.start[h], SetInt(static_cast<int32_t>(g)), codes * -128, Lane() == 0);
  }
  Put(to.unit[h], SetInt(static_cast<int32_t>(g)), unit, Lane() == 0);
  Put(to.inverse[h], SetInt(static_cast<int32_t>(g)), inverse, Lane() == 0);
}

GPU_INLINE void ScoresHalf(const AttendParams& p, const AttendPlace& place, Pointers k, I32 token,
                           Mask where, Queries& queries) {
  for (uint32_t d = 0; d < p.head_dim; d += 16) {
    F32 key[16];
    GPU_UNROLL
    for (int i = 0; i < 16; ++i) {
      key[i] = GetHalf(k, Lane() % 16 * 2 + (static_cast<int32_t>(d) + i) * 32);
    }
    for (uint32_t h = 0; h < place.queries; ++h) {
      const float* const q = QueryAt(p, place, queries, h) + d;
      F32 s = d == 0 ? Zero() : Get<F32>(queries.score[h], token * 4);
      GPU_UNROLL
      for (int i = 0; i < 16; ++i) s = Fma(Set1(q[i]), key[i], s);
      Put(queries.score[h], token, s, where);
    }
  }
}

// Calls `body` for 0 to 3, or for as many runs of 16 channels as a group of this width has.
template <typename Body>
GPU_INLINE void ForSixteens(uint32_t width, Body body) {
  GPU_UNROLL
  for (uint32_t i = 0; i < kScaleGroup / 16; ++i) {
    if (16 * i < width) body(i);
  }
}

GPU_INLINE void ScoresInt8(const AttendParams& p, const AttendPlace& place, Pointers k, I32 token,
                           const QueryCoefficients<kInt8>& query, Queries& queries) {
  const I32 lane = Lane() % 16;
  for (uint32_t g = 0; g * kScaleGroup < p.head_dim; ++g) {
    const uint32_t width = GroupWidth(p.head_dim, g);
    U32 codes[16] = {};
    ForSixteens(width, [&](uint32_t i) {
      GPU_UNROLL
      for (uint32_t j = 0; j < 4; ++j) {
        codes[4 * i + j] = Get<U32>(k, lane * 4 + static_cast<int32_t>((16 * g + 4 * i + j) * 64));
      }
    });
    const F32 scale = GetHalf(k, lane * 2 + static_cast<int32_t>(p.head_dim * 16 + g * 32));
    for (uint32_t h = 0; h < place.queries; ++h) {
      ExactSum sum = {SetInt(0), SetInt(query.start[h][g])};
      ForSixteens(width, [&](uint32_t i) {
        GPU_UNROLL
        for (uint32_t j = 0; j < 4; ++j) {
          AddProducts(codes[4 * i + j], query.code + h, SetInt(0), 16 * g + 4 * i + j, sum);
        }
      });
      const F32 by = scale * Set1(query.unit[h][g]);
      float* const score = queries.score[h];
      Put(score, token,
          g == 0 ? TotalOf(sum) * by : Fma(TotalOf(sum), by, Get<F32>(score, token * 4)));
    }
  }
}

// Each unit has coefficients of its own: query times the channels' scales.
GPU_INLINE void ScoresInt4(const AttendParams& p, const AttendPlace& place, Pointers k,
                           uint32_t warp, QueryCoefficients<kInt4>& query, Queries& queries) {
  const I32 lane = Lane() % 16;  // A channel for the scales, a token for the codes.
  const I32 half = Lane() / 16;
  const I32 token = Lane() + static_cast<int32_t>(32 * warp);
  Coefficients<kScaleGroup>* const units = query.unit_code[warp];
  for (uint32_t g = 0; g * kScaleGroup < p.head_dim; ++g) {
    const uint32_t first = g * kScaleGroup;
    const uint32_t width = GroupWidth(p.head_dim, g);
    F32 scale[4] = {};
    F32 low[4] = {};
    U32 codes[4][2] = {};
    F32 top = Zero();
    ForSixteens(width, [&](uint32_t i) {
      const int32_t channel = static_cast<int32_t>(first + 16 * i);
      scale[i] = GetHalf(k, (lane + channel) * 2 + static_cast<int32_t>(p.head_dim * 8));
      low[i] = GetHalf(k, (lane + channel) * 2 + static_cast<int32_t>(p.head_dim * 10));
      codes[i][0] = Get<U32>(k, lane * 4 + channel * 8);
      codes[i][1] = Get<U32>(k, lane * 4 + channel * 8 + 64);
      top = Max(scale[i], top);
    });
    top = MaxHalf(top);
    const F32 inverse = Select(Zero() < top, Set1(1.0f) / top, Zero());
    for (uint32_t h = 0; h < place.queries; ++h) {
      F32 offset = Zero();
      ForSixteens(width, [&](uint32_t i) {
        const F32 q = Get<F32>(QueryAt(p, place, queries, h) + first + 16 * i, lane * 4);
        offset = i == 0 ? q * low[i] : Fma(q, low[i], offset);
        const F32 shifted =
            Fma(q * Set1(query.inverse[h][g]), scale[i] * inverse, Set1(kRoundShift));
        const I32 at = half * static_cast<int32_t>(sizeof(*units)) + static_cast<int32_t>(16 * i);
        PutCoefficients(*units, at + lane, shifted, AllLanes());
      });
      SyncWarp();
      ExactSum sum = {};
      ForSixteens(width, [&](uint32_t i) {
        AddNibbleProducts(codes[i][0], units, half, 4 * i, sum);
        AddNibbleProducts(codes[i][1], units, half, 4 * i + 2, sum);
      });
      SyncWarp();
      const F32 part = Fma(TotalOf(sum), Set1(query.unit[h][g]) * top, SumHalf(offset));
      Put(queries.score[h], token, g == 0 ? part : Get<F32>(queries.score[h], token * 4) + part);
    }
  }
}

// Leaves the capped scores of the warp's 32 tokens, and minus infinity where a query does not see them.
template <KvType kKeys>
GPU_INLINE void Scores(const AttendParams& p, const AttendPlace& place, uint32_t warp,
                       Optional<kKeys != kF16, QueryCoefficients<kKeys>>& query, Queries& queries) {
  const I32 token = Lane() + static_cast<int32_t>(32 * warp);
  const F32 lowest = Set1(-__builtin_inff());
  if (!SeesTokens(place, warp)) {
    for (uint32_t h = 0; h < place.queries; ++h) Put(queries.score[h], token, lowest);
    return;
  }
  const Pointers k = UnitsOf(p, place, warp, /*is_k=*/true);
  if constexpr (kKeys == kF16) {
    ScoresHalf(p, place, k, token, AllLanes(), queries);
  } else if constexpr (kKeys == kInt8) {
    ScoresInt8(p, place, k, token, query, queries);
  } else {
    ScoresInt4(p, place, k, warp, query, queries);
    // The tile's own unit is not quantized yet.
    const uint32_t own = (place.row.position - place.base) / kUnitTokens;
    if (own / 2 == warp) {
      const char* const keys = OwnKeys(p.kv, place.row, place.kv_head);
      ScoresHalf(p, place, Halves(keys, keys), token, token / 16 == static_cast<int32_t>(own),
                 queries);
    }
  }
  for (uint32_t h = 0; h < place.queries; ++h) {
    F32 s = Get<F32>(queries.score[h], token * 4);
    if (p.cap > 0.0f) s = Set1(p.cap) * Tanh(s * Set1(p.scale / p.cap));
    Put(queries.score[h], token, Select(Sees(place, queries, h, token), s, lowest));
  }
}

// --- Weights. A warp has a query. ---

GPU_INLINE F32 LargestScore(const float* score) {
  F32 max = Set1(-__builtin_inff());
  for (uint32_t t = 0; t < kChunkTokens; t += 32) {
    max = Max(Get<F32>(score + t, Lane() * 4), max);
  }
  return MaxHalf(Max(max, Xor(max, 16)));
}

// e^(scale s - top).
template <KvType kValues>
GPU_INLINE F32 WeightOf(F32 score, float scale, F32 top) {
  if constexpr (kValues != kF16) {
    constexpr float kLog2E = 0x1.715476p+0f;
    F32 x[1] = {Fma(score, Set1(scale * kLog2E), -top * Set1(kLog2E))};
    PowersOfTwo(x);
    const Mask fine = (top < Set1(0x1p17f)) & (Set1(-0x1p17f) < top);
    return Select(fine, x[0], Exp(Fma(score, Set1(scale), -top)));
  }
  return Exp(Fma(score, Set1(scale), -top));
}

// Replaces the scores by weights. A token that only other queries see weighs exactly zero.
template <KvType kValues>
GPU_INLINE void Weigh(const AttendParams& p, const AttendPlace& place, uint32_t h,
                      Queries& queries) {
  float* const score = queries.score[h];
  const float scale = p.cap > 0.0f ? 1.0f : p.scale;
  const F32 top = LargestScore(score) * Set1(scale);
  for (uint32_t t = place.begin / 32 * 32; t < place.end; t += 32) {
    Put(score + t, Lane(), WeightOf<kValues>(Get<F32>(score + t, Lane() * 4), scale, top));
  }
  SyncWarp();
  F32 sum = Zero();
  for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
    sum = sum + Get<F32>(score + t, Lane() % 16 * 4);
  }
  Put(queries.max + h, Lane(), top, Lane() == 0);
  Put(queries.sum + h, Lane(), SumHalf(sum), Lane() == 0);
}

// The scales of the warp's 32 tokens, for `count` groups from `first` on.
template <KvType kValues>
GPU_INLINE void LoadValueScales(const AttendParams& p, const AttendPlace& place, uint32_t warp,
                                uint32_t first, uint32_t count, ValueCoefficients& to) {
  if (!SeesTokens(place, warp)) return;
  const Pointers v = UnitsOf(p, place, warp, /*is_k=*/false);
  for (uint32_t g = 0; g < count; ++g) {
    const uint32_t scales = p.head_dim * (kValues == kInt4 ? 8 : 16) + (first + g) * 32;
    const I32 at = Lane() % 16 * 2 + static_cast<int32_t>(scales);
    Put(to.scale[g] + 32 * warp, Lane(), GetHalf(v, at));
    if constexpr (kValues == kInt4) {
      const I32 minimum = at + static_cast<int32_t>(ScaleGroups(p.head_dim) * 32);
      Put(to.minimum[g] + 32 * warp, Lane(), GetHalf(v, minimum));
    }
  }
}

// Coefficients of one query and group of the pass, from weights and the tokens' scales.
template <KvType kValues>
GPU_INLINE void RoundWeights(const AttendPlace& place, const Queries& queries, uint32_t h,
                             uint32_t g, ValueCoefficients& to) {
  constexpr bool kNibbles = kValues == kInt4;
  F32 largest = Zero();
  F32 low = Zero();
  const auto each_unit = [&](auto body) {
    for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
      const I32 token = Lane() % 16 + static_cast<int32_t>(t);
      const F32 x = Get<F32>(queries.score[h], token * 4);
      body(token, Sees(place, queries, h, token), x, x * Get<F32>(to.scale[g], token * 4));
    }
  };
  each_unit([&](I32 token, Mask seen, F32 x, F32 scaled) {
    largest = Select(seen, Max(scaled, largest), largest);
    const F32 next = kNibbles ? Fma(x, Get<F32>(to.minimum[g], token * 4), low) : low + scaled;
    low = Select(seen, next, low);
  });
  const F32 top = MaxHalf(largest);
  const F32 sum = SumHalf(low);
  const Mask sound = sum - sum == Zero();  // A finite number.
  const F32 inverse =
      Select(sound & (top > Set1(kLeastMagnitude)), Set1(kCoefficientMax) / top, Zero());
  I32 total = SetInt(0);
  each_unit([&](I32 token, Mask seen, F32, F32 scaled) {
    const F32 shifted = Fma(Select(seen, scaled, Zero()), inverse, Set1(kRoundShift));
    total = total + (AsInt(shifted) - 0x4B400000);
    PutCoefficients(to.code[g][h], token, shifted, Lane() < 16);
  });
  for (int mask = 8; mask > 0; mask /= 2) total = total + Xor(total, mask);
  const I32 at = SetInt(static_cast<int32_t>(g));
  Put(to.unit[h], at, Select(sound, top * Set1(1.0f / kCoefficientMax), sum - sum), Lane() == 0);
  Put(to.offset[h], at, sum, Lane() == 0);
  Put(to.start[h], at, kNibbles ? SetInt(0) : total * -128, Lane() == 0);
}

// --- The sums of p * v. Each half of a warp has the same 16 channels, for every other query. ---

constexpr uint32_t kQueryPairs = kQueries / 2;

// Calls `body` with the number of each pair of queries, and the lane's query. If the last pair has only
// one, both halves get it.
template <typename Body>
GPU_INLINE void ForQueryPairs(const AttendPlace& place, Body body) {
  GPU_UNROLL
  for (uint32_t i = 0; i < kQueryPairs; ++i) {
    if (2 * i >= place.queries) break;
    body(i, AtMost(Lane() / 16 + static_cast<int32_t>(2 * i), place.queries - 1));
  }
}

GPU_INLINE void SumHalves(const AttendParams& p, const AttendPlace& place, const Queries& queries,
                          I32 channel, F32 (&sums)[kQueryPairs]) {
  for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
    const char* const v = UnitAt(p.kv, place.row, place.kv_head, place.base + t).v;
    F32 value[16];
    GPU_UNROLL
    for (uint32_t j = 0; j < 16; ++j) value[j] = GetHalf(v + j * p.head_dim * 2, channel * 2);
    const int32_t position = static_cast<int32_t>(place.base + t);
    const bool all_see_all =
        position >= queries.first[place.queries - 1] && position + 15 <= queries.last[0];
    ForQueryPairs(place, [&](uint32_t i, I32 h) {
      const auto added = [&](int j) {
        return Fma(Get<F32>(queries.score[0] + t + j, h * (kScoreStride * 4)), value[j], sums[i]);
      };
      if (all_see_all) {
        GPU_UNROLL
        for (int j = 0; j < 16; ++j) sums[i] = added(j);
        return;
      }
      // A weight of zero is not enough to leave a token out, because its value may be NaN.
      const I32 first = Get<I32>(queries.first, h * 4) - position;
      const I32 last = Get<I32>(queries.last, h * 4) - position;
      GPU_UNROLL
      for (int j = 0; j < 16; ++j) sums[i] = Select((first <= j) & (last >= j), added(j), sums[i]);
    });
  }
}

// `g` is the channels' group in the pass.
template <KvType kValues>
GPU_INLINE void SumCodes(const AttendParams& p, const AttendPlace& place,
                         const ValueCoefficients& coefficients, uint32_t g, I32 channel,
                         F32 (&sums)[kQueryPairs]) {
  constexpr uint32_t kWords = kValues == kInt4 ? 2 : 4;  // For a channel of a unit.
  ExactSum exact[kQueryPairs] = {};
  for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
    const char* const v = UnitAt(p.kv, place.row, place.kv_head, place.base + t).v;
    U32 codes[kWords];
    GPU_UNROLL
    for (uint32_t j = 0; j < kWords; ++j) codes[j] = Get<U32>(v + j * p.head_dim * 4, channel * 4);
    ForQueryPairs(place, [&](uint32_t i, I32 h) {
      GPU_UNROLL
      for (uint32_t j = 0; j < kWords; ++j) {
        if constexpr (kValues == kInt4) {
          AddNibbleProducts(codes[j], coefficients.code[g], h, t / 4 + 2 * j, exact[i]);
        } else {
          AddProducts(codes[j], coefficients.code[g], h, t / 4 + j, exact[i]);
        }
      }
    });
  }
  ForQueryPairs(place, [&](uint32_t i, I32 h) {
    const I32 at = (h * static_cast<int32_t>(kPassGroups) + static_cast<int32_t>(g)) * 4;
    exact[i].low = exact[i].low + Get<I32>(coefficients.start, at);
    const F32 unit = Get<F32>(coefficients.unit, at);
    sums[i] = kValues == kInt4 ? Fma(TotalOf(exact[i]), unit, Get<F32>(coefficients.offset, at))
                               : TotalOf(exact[i]) * unit;
  });
}

// `at` is the place of the lane's 16 channels in `states`.
GPU_INLINE SoftmaxState GetState(const float* states, I32 at) {
  return {Get<F32>(states, (at + Lane() % 16) * 4), Get<F32>(states + 16, at * 4),
          Get<F32>(states + 17, at * 4)};
}

// Writes the chunk's states of 16 channels, or joins them to those that are there.
GPU_INLINE void PutStates(const AttendParams& p, const AttendPlace& place, const Queries& queries,
                          const F32 (&sums)[kQueryPairs], bool joins, float* states) {
  ForQueryPairs(place, [&](uint32_t i, I32 h) {
    const I32 at = Get<I32>(queries.head, h * 4) * static_cast<int32_t>(StateFloats(p.head_dim));
    SoftmaxState state = {sums[i], Get<F32>(queries.max, h * 4), Get<F32>(queries.sum, h * 4)};
    if (joins) {
      const SoftmaxState own = state;
      state = GetState(states, at);
      SyncWarp();
      Join(own, state);
    }
    const Mask writes = h == Lane() / 16 + static_cast<int32_t>(2 * i);
    Put(states, at + Lane() % 16, state.o, writes);
    Put(states + 16, at, state.max, writes & (Lane() % 16 == 0));
    Put(states + 17, at, state.sum, writes & (Lane() % 16 == 0));
  });
}

// --- The kernels ---

template <KvType kKeys, KvType kValues>
struct AttendShared {
  Queries queries;
  Optional<kKeys != kF16, QueryCoefficients<kKeys>> query;
  Optional<kValues != kF16, ValueCoefficients> values;
};

template <KvType kKeys, KvType kValues>
GPU_INLINE void AttendChunk(const AttendParams& p, const AttendPlace& place, bool joins,
                            float* states, AttendShared<kKeys, kValues>& shared) {
  ForWarps<kHeadWarps>(
      [&](uint32_t warp) { Scores<kKeys>(p, place, warp, shared.query, shared.queries); });
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    for (uint32_t h = warp; h < place.queries; h += kHeadWarps) {
      Weigh<kValues>(p, place, h, shared.queries);
    }
  });
  for (uint32_t pass = 0; pass < p.head_dim; pass += kPassChannels) {
    if constexpr (kValues != kF16) {
      const uint32_t groups = Smaller(ScaleGroups(p.head_dim - pass), kPassGroups);
      ForWarps<kHeadWarps>([&](uint32_t warp) {
        LoadValueScales<kValues>(p, place, warp, pass / kScaleGroup, groups, shared.values);
      });
      ForWarps<kHeadWarps>([&](uint32_t warp) {
        for (uint32_t i = warp; i < place.queries * groups; i += kHeadWarps) {
          RoundWeights<kValues>(place, shared.queries, i / groups, i % groups, shared.values);
        }
      });
    }
    ForWarps<kHeadWarps>([&](uint32_t warp) {
      const uint32_t first = pass + 16 * warp;
      if (first >= p.head_dim) return;
      const I32 channel = Lane() % 16 + static_cast<int32_t>(first);
      F32 sums[kQueryPairs] = {};
      if constexpr (kValues == kF16) {
        SumHalves(p, place, shared.queries, channel, sums);
      } else {
        SumCodes<kValues>(p, place, shared.values, 16 * warp / kScaleGroup, channel, sums);
      }
      PutStates(p, place, shared.queries, sums, joins, states + StateFloats(first));
    });
  }
}

// BlockX counts pieces, in each the KV heads, and in each of those slices of up to kQueries heads.
template <KvType kKeys, KvType kValues>
GPU_INLINE void Attend(const AttendParams& p) {
  using Shared = AttendShared<kKeys, kValues>;
  GPU_SHARED(Shared, shared);
  const uint32_t group = p.heads / p.kv_heads;
  const uint32_t slices = DivideUp(group, kQueries);
  const AttendPiece piece = p.pieces[BlockX() / (p.kv_heads * slices)];
  if (piece.rows == 0) return;
  const uint32_t kv_head = BlockX() / slices % p.kv_heads;
  const uint32_t first_head = kv_head * group + BlockX() % slices * kQueries;
  const uint32_t heads = Smaller((kv_head + 1) * group - first_head, kQueries);
  const StepRow& row = RowAt(p.rows, p.row_stride, piece.row);
  const float* const q = p.q + (size_t{piece.row} * p.heads + first_head) * p.head_dim;
  AttendPlace place = {row, q, kv_head, piece.rows * heads, 0, 0, 0};
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    for (uint32_t h = warp; h < place.queries; h += kHeadWarps) {
      const auto set = [&](int32_t* to, uint32_t value) {
        Put(to + h, Lane(), SetInt(static_cast<int32_t>(value)), Lane() == 0);
      };
      const uint32_t head = h / heads * p.heads + h % heads;
      set(shared.queries.head, head);
      set(shared.queries.first, FirstSeen(row.position + h / heads, p.window));
      set(shared.queries.last, row.position + h / heads);
      if constexpr (kKeys != kF16) {
        for (uint32_t g = 0; g < ScaleGroups(p.head_dim); ++g) {
          RoundQuery<kKeys>(p, q + head * p.head_dim, h, g, shared.query);
        }
      }
    }
  });
  const uint32_t first_seen = FirstSeen(row.position, p.window);
  for (uint32_t i = 0; i < piece.chunks; ++i) {
    place.base = (piece.chunk + i) * kChunkTokens;
    place.begin = first_seen > place.base ? first_seen - place.base : 0;
    place.end = Smaller(row.position + piece.rows - place.base, kChunkTokens);
    const size_t state = piece.state + (piece.joins != 0 ? 0 : i * piece.rows);
    AttendChunk(p, place, piece.joins != 0 && i > 0,
                p.states + (state * p.heads + first_head) * StateFloats(p.head_dim), shared);
  }
}

// A block for each run of heads that is a whole number of 32-blocks wide: one head, or two of an odd number
// of 16 channels. BlockX counts rows, BlockY those runs.
GPU_INLINE void JoinChunks(const JoinChunksParams& p) {
  struct Shared {
    float head[2 * kMaxGpuHeadDim];
  };
  GPU_SHARED(Shared, shared);
  const uint32_t heads = p.head_dim % 32 == 0 ? 1 : 2;
  const uint32_t width = heads * p.head_dim;
  const RowStates row = p.rows[BlockX()];
  const size_t state_floats = size_t{p.heads} * StateFloats(p.head_dim);
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    for (uint32_t first = 32 * warp; first < width; first += 32 * kHeadWarps) {
      const float* from =
          p.states + row.first * state_floats + StateFloats(BlockY() * width + first);
      SoftmaxState state = {Zero(), Set1(-__builtin_inff()), Zero()};
      for (uint32_t i = 0; i < row.count; ++i, from += row.stride * state_floats) {
        Join(GetState(from, Lane() / 16 * static_cast<int32_t>(StateFloats(16))), state);
      }
      Put(shared.head + first, Lane(), state.o / state.sum);
    }
  });
  if (SpreadsV(p.v_type)) {
    ForWarps<kHeadWarps>([&](uint32_t warp) {
      if (warp < heads) SpreadHead(shared.head + warp * p.head_dim, p.head_dim);
    });
  }
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    for (uint32_t b = warp; b < width / 32; b += kHeadWarps) {
      const F32 v = Get<F32>(shared.head + b * 32, Lane() * 4);
      const size_t block = (size_t{BlockX()} * p.heads * p.head_dim + BlockY() * width) / 32 + b;
      if (p.values != nullptr) Put(p.values + block * 32, Lane(), v);
      WriteRecord(v, p.records + block * matmul::kRecordBytes);
    }
  });
}
