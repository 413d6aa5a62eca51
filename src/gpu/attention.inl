// RoPE, the KV blocks and attention over them. Included by gpu/kernels.inl. The order of every sum is that
// of kernels/attention: chunks of 256 tokens at absolute positions, joined from left to right.

constexpr uint32_t kHeadWarps = 8;

GPU_INLINE const StepRow& RowAt(const char* rows, size_t stride, uint32_t row) {
  return *reinterpret_cast<const StepRow*>(rows + row * stride);
}

// The K unit and the V unit that hold a token of one KV head.
struct Unit {
  char* k;
  char* v;
};
GPU_INLINE Unit UnitAt(const LayerKv& kv, const StepRow& row, uint32_t kv_head, uint32_t position) {
  const uint32_t block = kv.table[row.table[kv.group] + position / kv.block_tokens];
  char* const head = kv.blocks + block * kv.block_bytes + kv.offset + kv_head * kv.head_bytes;
  const uint32_t unit = position % kv.block_tokens / kUnitTokens;
  return {head + unit * kv.k_unit_bytes, head + kv.v_offset + unit * kv.v_unit_bytes};
}

// The f16 keys of the row's own 16 tokens, where keys are staged.
GPU_INLINE char* OwnKeys(const LayerKv& kv, const StepRow& row, uint32_t kv_head) {
  return kv.staged + row.staged * kv.staged_bytes + kv_head * kv.staged_head_bytes;
}

// --- Spreading (kernels/attention/head_spread.h) ---

// log2(kCount) steps: sums and differences of the two halves of `count` channels, side by side. 64
// channels lie in two lane values, 32 or 16 in the first.
GPU_INLINE void Spread(F32 (&x)[2], int count, float factor) {
  const I32 source = Lane() / 2;
  const Mask odd = (Lane() & 1) != 0;
  for (int step = 1; step < count; step *= 2) {
    const F32 by = Set1(step * 2 == count ? factor : 1.0f);
    const F32 other = count == 64 ? x[1] : Xor(x[0], count / 2);
    const F32 sum = (x[0] + other) * by;
    const F32 difference = (x[0] - other) * by;
    x[0] = Select(odd, Shuffle(difference, source), Shuffle(sum, source));
    if (count == 64) {
      x[1] = Select(odd, Shuffle(difference, source + 16), Shuffle(sum, source + 16));
    }
  }
}

// A head in shared memory, in place.
GPU_INLINE void SpreadHead(float* head, uint32_t head_dim) {
  for (uint32_t first = 0; first < head_dim;) {
    const uint32_t left = head_dim - first;
    const int count = left >= 64 ? 64 : left >= 32 ? 32 : 16;
    const Mask inside = Lane() < count;
    const I32 at = SelectInt(inside, Lane(), SetInt(0));
    F32 x[2] = {Get<F32>(head + first, at * 4), Zero()};
    if (count == 64) x[1] = Get<F32>(head + first + 32, at * 4);
    Spread(x, count, count == 64 ? 0.125f : count == 32 ? 0x1.6a09e6p-3f : 0.25f);
    Put(head + first, Lane(), x[0], inside);
    if (count == 64) Put(head + first + 32, Lane(), x[1]);
    first += static_cast<uint32_t>(count);
  }
  SyncWarp();
}

// --- Writing KV (kernels/attention/stored_kv.cc) ---

GPU_INLINE Mask IsFinite(F32 x) { return (AsInt(x) & 0x7FFFFFFF) < 0x7F800000; }
GPU_INLINE F32 Clamp(F32 x, float low, float high) { return Min(Max(x, Set1(low)), Set1(high)); }
GPU_INLINE I32 FiniteHalf(F32 x) {
  return SelectInt(IsFinite(x), HalfOfFloat(Clamp(x, -65504.0f, 65504.0f)), SetInt(0x7E00));
}
GPU_INLINE I32 Rounded(F32 x) { return AsInt(x + Set1(kRoundShift)) - 0x4B400000; }
GPU_INLINE F32 InverseOf(F32 scale) { return Select(scale > Zero(), Set1(1.0f) / scale, Zero()); }
GPU_INLINE F32 FloatOfHalfBits(I32 half) {
  // Exact for every finite half: the exponent is corrected by a multiplication.
  const F32 magnitude = AsFloat((half & 0x7FFF) << 13) * Set1(0x1p112f);
  return AsFloat(AsInt(magnitude) | (half & 0x8000) << 16);
}
template <typename Op>
GPU_INLINE F32 Reduce(F32 x, Op op) {
  for (int mask = 16; mask > 0; mask /= 2) x = op(x, Xor(x, mask));
  return x;
}

// Scale and minimum of int4 codes 0..15, as halves; NaN unless all values are finite.
struct Range4 {
  I32 scale;
  I32 minimum;
  F32 base;
  F32 inverse;
  Mask sound;
};
GPU_INLINE Range4 RangeOf(F32 low, F32 high, Mask sound) {
  Range4 range;
  range.minimum = FiniteHalf(low);
  range.base = FloatOfHalfBits(range.minimum);
  range.scale = FiniteHalf(Max(high - range.base, Zero()) / Set1(15.0f));
  range.inverse = InverseOf(FloatOfHalfBits(range.scale));
  range.sound = sound;
  range.minimum = SelectInt(sound, range.minimum, SetInt(0x7E00));
  range.scale = SelectInt(sound, range.scale, SetInt(0x7E00));
  return range;
}
GPU_INLINE I32 CodeOf(F32 value, const Range4& range) {
  const I32 code = Rounded(Clamp((value - range.base) * range.inverse, 0.0f, 15.0f));
  return SelectInt(range.sound, code, SetInt(0));
}

// A group of up to 64 channels of one token: codes, and the bits of the scale and the minimum.
struct QuantizedGroup {
  I32 code[2];
  I32 scale;
  I32 minimum;
};
GPU_INLINE QuantizedGroup QuantizeGroup(const float* x, int count, bool int4) {
  F32 value[2];
  Mask inside[2];
  F32 low = Set1(3.4028234663852886e38f);
  F32 high = Set1(-3.4028234663852886e38f);
  F32 finite = Set1(1.0f);
  GPU_UNROLL
  for (int i = 0; i < 2; ++i) {
    const I32 channel = Lane() + 32 * i;
    inside[i] = channel < count;
    value[i] = Get<F32>(x, SelectInt(inside[i], channel, SetInt(0)) * 4);
    finite = Select(IsFinite(value[i]), finite, Zero());
    low = Select(inside[i], Min(value[i], low), low);
    high = Select(inside[i], Max(value[i], high), high);
  }
  finite = Reduce(finite, [](F32 a, F32 b) { return Min(a, b); });
  low = Reduce(low, [](F32 a, F32 b) { return Min(a, b); });
  high = Reduce(high, [](F32 a, F32 b) { return Max(a, b); });
  const Mask sound = finite > Zero();
  QuantizedGroup group = {};
  if (int4) {
    const Range4 range = RangeOf(low, high, sound);
    group = {{CodeOf(value[0], range), CodeOf(value[1], range)}, range.scale, range.minimum};
  } else {
    const F32 largest = Max(Zero() - NegAbs(low), Zero() - NegAbs(high));
    group.scale = FiniteHalf(largest / Set1(127.0f));
    const F32 inverse = InverseOf(FloatOfHalfBits(group.scale));
    GPU_UNROLL
    for (int i = 0; i < 2; ++i) {
      const I32 code = Rounded(Clamp(value[i] * inverse, -127.0f, 127.0f)) + 128;
      group.code[i] = SelectInt(sound, code, SetInt(128));
    }
    group.scale = SelectInt(sound, group.scale, SetInt(0x7E00));
  }
  return group;
}

// Token `place` of a unit. `is_k` chooses the order of the values.
GPU_INLINE void WriteHalves(const float* x, uint32_t head_dim, bool is_k, char* unit,
                            uint32_t place) {
  for (uint32_t d = 0; d < head_dim; d += 32) {
    const I32 channel = Lane() + static_cast<int32_t>(d);
    const Mask inside = channel < static_cast<int32_t>(head_dim);
    const I32 half = HalfOfFloat(Get<F32>(x, SelectInt(inside, channel, SetInt(0)) * 4));
    const I32 at = is_k ? channel * static_cast<int32_t>(kUnitTokens) + static_cast<int32_t>(place)
                        : channel + static_cast<int32_t>(place * head_dim);
    Put(reinterpret_cast<uint16_t*>(unit), at, half, inside);
  }
}

GPU_INLINE void WriteCodes(const float* x, uint32_t head_dim, bool is_k, bool int4, char* unit,
                           uint32_t place) {
  const uint32_t groups = (head_dim + kScaleGroup - 1) / kScaleGroup;
  uint16_t* const scales =
      reinterpret_cast<uint16_t*>(unit + head_dim * (int4 ? kUnitTokens / 2 : kUnitTokens)) + place;
  for (uint32_t g = 0; g < groups; ++g) {
    const uint32_t first = g * kScaleGroup;
    const uint32_t width = head_dim - first < kScaleGroup ? head_dim - first : kScaleGroup;
    const QuantizedGroup group = QuantizeGroup(x + first, static_cast<int>(width), int4);
    Put(scales + g * kUnitTokens, Lane(), group.scale, Lane() == 0);
    if (int4) Put(scales + (groups + g) * kUnitTokens, Lane(), group.minimum, Lane() == 0);
    GPU_UNROLL
    for (int i = 0; i < 2; ++i) {
      const I32 channel = Lane() + (static_cast<int32_t>(first) + 32 * i);
      const Mask inside = channel < static_cast<int32_t>(first + width);
      if (int4) {
        // Eight tokens share a word, and other warps write the others.
        const int shift = static_cast<int>(place % 4 * 8 + (place % 8 < 4 ? 0 : 4));
        ReplaceBits(reinterpret_cast<uint32_t*>(unit),
                    channel + static_cast<int32_t>(place / 8 * head_dim),
                    AsUnsigned(SetInt(15)) << shift, AsUnsigned(group.code[i]) << shift, inside);
      } else if (is_k) {
        Put(reinterpret_cast<uint8_t*>(unit),
            (channel >> 2) * 64 + (channel & 3) + static_cast<int32_t>(place * 4), group.code[i],
            inside);
      } else {
        Put(reinterpret_cast<uint8_t*>(unit),
            channel * 4 + static_cast<int32_t>(place / 4 * head_dim * 4 + place % 4), group.code[i],
            inside);
      }
    }
  }
}

// --- Before attention ---

GPU_INLINE void Rotate(const PrepareHeadsParams& p, const float* angles, float* head) {
  const uint32_t pairs = p.rope_dim / 2;
  for (uint32_t i = 0; i < pairs; i += 32) {
    const I32 pair = Lane() + static_cast<int32_t>(i);
    const Mask inside = pair < static_cast<int32_t>(pairs);
    const I32 safe = SelectInt(inside, pair, SetInt(0));
    const I32 first = p.rope_halves != 0 ? safe : safe * 2;
    const I32 second = p.rope_halves != 0 ? safe + static_cast<int32_t>(pairs) : safe * 2 + 1;
    const F32 x = Get<F32>(head, first * 4);
    const F32 y = Get<F32>(head, second * 4);
    const F32 cosine = Get<F32>(angles, safe * 4);
    const F32 sine = Get<F32>(angles + pairs, safe * 4);
    Put(head, first, Fma(x, cosine, -(y * sine)), inside);
    Put(head, second, Fma(y, cosine, x * sine), inside);
  }
  SyncWarp();
}

// A block for each row; its warps share out the heads of q, k and v.
GPU_INLINE void PrepareHeads(const PrepareHeadsParams& p) {
  struct Shared {
    float head[kHeadWarps][kMaxGpuHeadDim];
  };
  GPU_SHARED(Shared, shared);
  const StepRow& row = RowAt(p.rows, p.row_stride, BlockX());
  const float* const angles =
      reinterpret_cast<const float*>(p.rows + BlockX() * p.row_stride + p.angle_offset);
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    float* const head = shared.head[warp];
    for (uint32_t i = warp; i < p.heads + 2 * p.kv_heads; i += kHeadWarps) {
      const uint32_t what = i < p.heads ? 0 : i < p.heads + p.kv_heads ? 1 : 2;  // q, k or v.
      const uint32_t index = i - (what == 0 ? 0 : what == 1 ? p.heads : p.heads + p.kv_heads);
      const size_t first =
          (size_t{BlockX()} * (what == 0 ? p.heads : p.kv_heads) + index) * p.head_dim;
      const float* const source = (what == 0 ? p.q : what == 1 ? p.k : p.v) + first;
      const auto each = [&](auto value) {
        for (uint32_t d = 0; d < p.head_dim; d += 32) {
          const I32 channel = Lane() + static_cast<int32_t>(d);
          const Mask inside = channel < static_cast<int32_t>(p.head_dim);
          const I32 safe = SelectInt(inside, channel, SetInt(0));
          Put(head, channel, value(safe * 4), inside);
        }
        SyncWarp();
      };
      const float* const bias = what == 0 ? p.bias[0] : what == 1 ? p.bias[1] : p.bias[2];
      const float* const norm = what == 0 ? p.norm[0] : what == 1 ? p.norm[1] : nullptr;
      each([&](I32 at) {
        const F32 x = Get<F32>(source, at);
        return bias == nullptr ? x : x + Get<F32>(bias + index * p.head_dim, at);
      });
      if (norm != nullptr) {
        const F32 factor = NormFactor(head, p.head_dim, p.epsilon);
        SyncWarp();
        each([&](I32 at) { return Get<F32>(head, at) * factor * Get<F32>(norm, at); });
      }
      if (what < 2) Rotate(p, angles, head);
      if (what == 0 && p.factor_offset != 0) {
        const char* const record = p.rows + BlockX() * p.row_stride;
        const F32 factor = Set1(*reinterpret_cast<const float*>(record + p.factor_offset));
        each([&](I32 at) { return Get<F32>(head, at) * factor; });
      }
      const KvType type = what == 2 ? p.kv.v_type : p.kv.k_type;
      if (what == 2 ? SpreadsV(type) : SpreadsK(type)) SpreadHead(head, p.head_dim);
      if (what == 0) {
        for (uint32_t d = 0; d < p.head_dim; d += 32) {
          const I32 channel = Lane() + static_cast<int32_t>(d);
          const Mask inside = channel < static_cast<int32_t>(p.head_dim);
          const F32 x = Get<F32>(head, SelectInt(inside, channel, SetInt(0)) * 4);
          Put(p.q + first, channel, x, inside);
        }
      } else {
        const Unit at = UnitAt(p.kv, row, index, row.position);
        const uint32_t place = row.position % kUnitTokens;
        const bool staged = what == 1 && IsStaged(type);
        char* const unit = staged ? OwnKeys(p.kv, row, index) : what == 1 ? at.k : at.v;
        if (type == kF16 || staged) {
          WriteHalves(head, p.head_dim, what == 1, unit, place);
        } else {
          WriteCodes(head, p.head_dim, what == 1, type == kInt4, unit, place);
        }
      }
      SyncWarp();  // Before the next head takes the place.
    }
  });
}

// A block for each complete unit and KV head. Half a warp has the 16 tokens of a channel; the channels of the
// two halves share their bytes.
GPU_INLINE void QuantizeKeys(const QuantizeKeysParams& p) {
  if (BlockX() >= *p.unit_count) return;
  const CompleteUnit& unit = p.units[BlockX()];
  const char* const from =
      p.kv.staged + unit.staged * p.kv.staged_bytes + BlockY() * p.kv.staged_head_bytes;
  char* const to = p.kv.blocks + unit.block[p.kv.group] * p.kv.block_bytes + p.kv.offset +
                   BlockY() * p.kv.head_bytes + unit.unit * p.kv.k_unit_bytes;
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    for (uint32_t pair = warp; pair < p.head_dim / 2; pair += kHeadWarps) {
      const uint32_t first = pair / 4 * 8 + pair % 4;  // The other one is 4 further.
      const I32 channel = Lane() / 16 * 4 + static_cast<int32_t>(first);
      const F32 value = GetHalf(from, channel * 32 + Lane() % 16 * 2);
      F32 low = value;
      F32 high = value;
      F32 finite = Select(IsFinite(value), Set1(1.0f), Zero());
      for (int mask = 8; mask > 0; mask /= 2) {
        low = Min(low, Xor(low, mask));
        high = Max(high, Xor(high, mask));
        finite = Min(finite, Xor(finite, mask));
      }
      const Range4 range = RangeOf(low, high, finite > Zero());
      const I32 code = CodeOf(value, range);
      Put(reinterpret_cast<uint8_t*>(to) + pair / 4 * 64 + pair % 4, Lane() * 4,
          code | Xor(code, 16) << 4, Lane() < 16);
      uint16_t* const scales = reinterpret_cast<uint16_t*>(to + p.head_dim * 8);
      Put(scales, channel, range.scale, Lane() % 16 == 0);
      Put(scales + p.head_dim, channel, range.minimum, Lane() % 16 == 0);
    }
  });
}

// --- Attention ---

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

// Where keys or values are stored as integers, queries and weights are rounded to 16-bit coefficients, and
// their products are exact (kernels/attention/quantized.inl).
constexpr float kCoefficientMax = 32512.0f;
constexpr float kLeastMagnitude = 0x1p-100f;
constexpr uint32_t kMaxGroups = kMaxGpuHeadDim / kScaleGroup;

struct AttendShared {
  float score[kQueries][kChunkTokens];
  float weight[kQueries][kChunkTokens];
};
struct QueryCoefficients {  // By head and group of 64 channels.
  float unit[kQueries][kMaxGroups];
  float inverse[kQueries][kMaxGroups];
  int32_t start[kQueries][kMaxGroups];
  int32_t code[kQueries][kMaxGpuHeadDim];  // int8 keys only.
};
struct UnitCoefficients {  // For int4 keys: a warp has coefficients for each of its two units.
  int32_t code[kHeadWarps][2][kQueries][kScaleGroup];
};
struct ValueCoefficients {  // Weights times the scales of a group's values.
  float unit[kQueries][kMaxGroups];
  float offset[kQueries][kMaxGroups];
  int32_t start[kQueries][kMaxGroups];
  int32_t code[kQueries][kMaxGroups][kChunkTokens];
};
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

// The part of the attention that a block computes.
struct AttendPlace {
  const StepRow& row;
  const float* q;
  uint32_t kv_head;
  uint32_t queries;
  uint32_t base;   // Position of the chunk's first token.
  uint32_t begin;  // Tokens [begin, end) of the chunk are seen.
  uint32_t end;
};

GPU_INLINE uint32_t GroupWidth(uint32_t head_dim, uint32_t group) {
  const uint32_t left = head_dim - group * kScaleGroup;
  return left < kScaleGroup ? left : kScaleGroup;
}

// The unit of each query's coefficients, and for int8 keys the coefficients.
template <KvType kKeys>
GPU_INLINE void RoundQuery(const AttendParams& p, const float* q, uint32_t h, uint32_t g,
                           QueryCoefficients& to) {
  const uint32_t first = g * kScaleGroup;
  const int width = static_cast<int>(GroupWidth(p.head_dim, g));
  F32 value[2];
  F32 largest = Zero();
  GPU_UNROLL
  for (int i = 0; i < 2; ++i) {
    const Mask inside = Lane() + 32 * i < width;
    const I32 at = SelectInt(inside, Lane() + 32 * i, SetInt(0)) * 4;
    value[i] = Select(inside, Get<F32>(q + h * p.head_dim + first, at), Zero());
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
      Put(to.code[h] + first, Lane() + 32 * i, AsInt(shifted) - 0x4B400000,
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

// Scores before the scale: a lane has a token, its two halves two units.
GPU_INLINE void ScoresHalf(const AttendParams& p, const AttendPlace& place, Pointers k,
                           F32 (&s)[kQueries]) {
  for (uint32_t d = 0; d < p.head_dim; ++d) {
    const F32 value = GetHalf(k, Lane() % 16 * 2 + static_cast<int32_t>(d * 32));
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) {
      if (h < place.queries) s[h] = Fma(Set1(place.q[h * p.head_dim + d]), value, s[h]);
    }
  }
}

GPU_INLINE void ScoresInt8(const AttendParams& p, const AttendPlace& place, Pointers k,
                           const QueryCoefficients& query, F32 (&s)[kQueries]) {
  const I32 token = Lane() % 16;
  for (uint32_t g = 0; g * kScaleGroup < p.head_dim; ++g) {
    I32 dot[kQueries];
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) {
      dot[h] = SetInt(h < place.queries ? query.start[h][g] : 0);
    }
    const uint32_t end = g * kScaleGroup + GroupWidth(p.head_dim, g);
    for (uint32_t d = g * kScaleGroup; d < end; d += 4) {
      const U32 codes = Get<U32>(k, token * 4 + static_cast<int32_t>(d * 16));
      GPU_UNROLL
      for (int i = 0; i < 4; ++i) {
        const I32 code = AsSigned(codes >> 8 * i & 255u);
        GPU_UNROLL
        for (uint32_t h = 0; h < kQueries; ++h) {
          if (h < place.queries) dot[h] = dot[h] + code * query.code[h][d + i];
        }
      }
    }
    const F32 scale = GetHalf(k, token * 2 + static_cast<int32_t>(p.head_dim * 16 + g * 32));
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) {
      if (h >= place.queries) continue;
      const F32 by = scale * Set1(query.unit[h][g]);
      s[h] = g == 0 ? ToFloat(dot[h]) * by : Fma(ToFloat(dot[h]), by, s[h]);
    }
  }
}

// Each unit has coefficients of its own: query times the channels' scales.
GPU_INLINE void ScoresInt4(const AttendParams& p, const AttendPlace& place, Pointers k,
                           uint32_t warp, const QueryCoefficients& query, UnitCoefficients& units,
                           F32 (&s)[kQueries]) {
  const I32 lane = Lane() % 16;  // A channel first, then a token.
  const I32 half = Lane() / 16;
  for (uint32_t g = 0; g * kScaleGroup < p.head_dim; ++g) {
    const uint32_t first = g * kScaleGroup;
    const uint32_t width = GroupWidth(p.head_dim, g);
    const I32 scales = lane * 2 + static_cast<int32_t>(p.head_dim * 8 + first * 2);
    F32 top = Zero();
    for (uint32_t d = 0; d < width; d += 16) {
      top = Max(GetHalf(k, scales + static_cast<int32_t>(d * 2)), top);
    }
    top = MaxHalf(top);
    const F32 inverse = Select(Zero() < top, Set1(1.0f) / top, Zero());
    F32 offset[kQueries];
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) {
      if (h >= place.queries) continue;
      F32 sum = Zero();
      for (uint32_t d = 0; d < width; d += 16) {
        const F32 q = Get<F32>(place.q + h * p.head_dim + first + d, lane * 4);
        const F32 relative = GetHalf(k, scales + static_cast<int32_t>(d * 2)) * inverse;
        const F32 low = GetHalf(k, scales + static_cast<int32_t>((d + p.head_dim) * 2));
        sum = d == 0 ? q * low : Fma(q, low, sum);
        const F32 scaled = q * Set1(query.inverse[h][g]);
        const I32 code = AsInt(Fma(scaled, relative, Set1(kRoundShift))) - 0x4B400000;
        Put(units.code[warp][0][h] + d, lane + half * static_cast<int32_t>(kQueries * kScaleGroup),
            code);
      }
      offset[h] = SumHalf(sum);
    }
    SyncWarp();
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) {
      if (h >= place.queries) continue;
      I32 dot = SetInt(0);
      for (uint32_t d = 0; d < width; d += 8) {
        const U32 codes = Get<U32>(k, lane * 4 + static_cast<int32_t>((first + d) * 8));
        GPU_UNROLL
        for (int i = 0; i < 8; ++i) {
          const I32 code = AsSigned(codes >> (i % 4 * 8 + i / 4 * 4) & 15u);
          const I32 by = Get<I32>(units.code[warp][0][h] + d + i,
                                  half * static_cast<int32_t>(kQueries * kScaleGroup * 4));
          dot = dot + code * by;
        }
      }
      const F32 part = Fma(ToFloat(dot), Set1(query.unit[h][g]) * top, offset[h]);
      s[h] = g == 0 ? part : s[h] + part;
    }
    SyncWarp();
  }
}

template <KvType kKeys>
GPU_INLINE void Scores(const AttendParams& p, const AttendPlace& place, uint32_t warp,
                       const Optional<kKeys != kF16, QueryCoefficients>& query,
                       Optional<kKeys == kInt4, UnitCoefficients>& units, F32 (&s)[kQueries]) {
  const uint32_t low = 32 * warp;
  if (low >= place.end || low + 32 <= place.begin) return;
  // A unit that the row does not see may not exist; the other one takes its place.
  const bool sees_low = low + 16 > place.begin;
  const bool sees_high = low + 16 < place.end;
  const auto unit = [&](uint32_t token) {
    return UnitAt(p.kv, place.row, place.kv_head, place.base + token).k;
  };
  const char* const some = unit(sees_low ? low : low + 16);
  const Pointers k = Halves(some, sees_high ? unit(low + 16) : some);
  if constexpr (kKeys == kF16) {
    ScoresHalf(p, place, k, s);
  } else if constexpr (kKeys == kInt8) {
    ScoresInt8(p, place, k, query, s);
  } else {
    ScoresInt4(p, place, k, warp, query, units, s);
    // The row's own unit is not quantized yet.
    const uint32_t own = place.row.position / kUnitTokens * kUnitTokens - place.base;
    if (own < low || own >= low + 32) return;
    const char* const keys = OwnKeys(p.kv, place.row, place.kv_head);
    F32 exact[kQueries] = {};
    ScoresHalf(p, place, Halves(keys, keys), exact);
    const Mask is_own = Lane() / 16 == static_cast<int32_t>((own - low) / kUnitTokens);
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) s[h] = Select(is_own, exact[h], s[h]);
  }
}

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

// Coefficients of one head and group of channels, from weights and the tokens' scales.
template <KvType kValues>
GPU_INLINE void RoundWeights(const AttendParams& p, const AttendPlace& place, const float* weight,
                             uint32_t h, uint32_t g, ValueCoefficients& to) {
  constexpr bool kNibbles = kValues == kInt4;
  const I32 token = Lane() % 16;
  const uint32_t groups = ScaleGroups(p.head_dim);
  const uint32_t scales = p.head_dim * (kNibbles ? 8 : 16) + g * 32;
  F32 largest = Zero();
  F32 low = Zero();
  int32_t* const code = to.code[h][g];
  const auto each_unit = [&](auto body) {
    for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
      const char* const v = UnitAt(p.kv, place.row, place.kv_head, place.base + t).v + scales;
      const I32 at = token + static_cast<int32_t>(t);
      const Mask seen =
          (at >= static_cast<int32_t>(place.begin)) & (at < static_cast<int32_t>(place.end));
      const F32 x = Get<F32>(weight + t, token * 4);
      body(t, v, seen, x, x * GetHalf(v, token * 2));
    }
  };
  each_unit([&](uint32_t, const char* v, Mask seen, F32 x, F32 scaled) {
    largest = Select(seen, Max(scaled, largest), largest);
    const F32 next = kNibbles ? Fma(x, GetHalf(v + groups * 32, token * 2), low) : low + scaled;
    low = Select(seen, next, low);
  });
  const F32 top = MaxHalf(largest);
  const F32 sum = SumHalf(low);
  const Mask sound = sum - sum == Zero();  // A finite number.
  const F32 inverse =
      Select(sound & (top > Set1(kLeastMagnitude)), Set1(kCoefficientMax) / top, Zero());
  I32 total = SetInt(0);
  each_unit([&](uint32_t t, const char*, Mask seen, F32, F32 scaled) {
    const F32 shifted = Fma(Select(seen, scaled, Zero()), inverse, Set1(kRoundShift));
    const I32 own = AsInt(shifted) - 0x4B400000;
    total = total + own;
    Put(code + t, Lane(), own, Lane() < 16);
  });
  for (int mask = 8; mask > 0; mask /= 2) total = total + Xor(total, mask);
  const I32 at = SetInt(static_cast<int32_t>(g));
  Put(to.unit[h], at, Select(sound, top * Set1(1.0f / kCoefficientMax), sum - sum), Lane() == 0);
  Put(to.offset[h], at, sum, Lane() == 0);
  Put(to.start[h], at, kNibbles ? SetInt(0) : total * -128, Lane() == 0);
}

// The sum of p * v over the chunk, for 32 channels from `first` on.
template <KvType kValues>
GPU_INLINE F32 WeightedValues(const AttendParams& p, const AttendPlace& place, const float* weight,
                              uint32_t h, uint32_t first,
                              const Optional<kValues != kF16, ValueCoefficients>& coefficients) {
  const I32 channel = Lane() + static_cast<int32_t>(first);
  const I32 safe = SelectInt(channel < static_cast<int32_t>(p.head_dim), channel, SetInt(0));
  const auto unit = [&](uint32_t t) {
    return UnitAt(p.kv, place.row, place.kv_head, place.base + t).v;
  };
  if constexpr (kValues == kF16) {
    F32 sum = Zero();
    for (uint32_t t = place.begin; t < place.end;) {
      const char* const v = unit(t);
      const uint32_t stop = t / 16 * 16 + 16 < place.end ? t / 16 * 16 + 16 : place.end;
      for (; t < stop; ++t) {
        sum = Fma(Set1(weight[t]), GetHalf(v + t % 16 * p.head_dim * 2, safe * 2), sum);
      }
    }
    return sum;
  } else {
    constexpr int kTokens = kValues == kInt4 ? 8 : 4;  // In a word.
    const uint32_t g = first / kScaleGroup;
    const int32_t* const code = coefficients.code[h][g];
    I32 sum = SetInt(coefficients.start[h][g]);
    for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
      const char* const v = unit(t);
      for (uint32_t i = 0; i < 16; i += kTokens) {
        const U32 codes = Get<U32>(v + i / kTokens * p.head_dim * 4, safe * 4);
        GPU_UNROLL
        for (int j = 0; j < kTokens; ++j) {
          const U32 value =
              kTokens == 8 ? codes >> (j % 4 * 8 + j / 4 * 4) & 15u : codes >> j * 8 & 255u;
          sum = sum + AsSigned(value) * code[t + i + j];
        }
      }
    }
    const F32 unit_value = Set1(coefficients.unit[h][g]);
    return kValues == kInt4 ? Fma(ToFloat(sum), unit_value, Set1(coefficients.offset[h][g]))
                            : ToFloat(sum) * unit_value;
  }
}

GPU_INLINE uint32_t FirstSeen(const StepRow& row, uint32_t window) {
  return window != 0 && row.position >= window ? row.position - window + 1 : 0;
}

// The chunks that a row sees are divided into parts, which different blocks can compute. Chunks must be
// joined from the first to the last. So part 0 may have several chunks, and every other part has one.
GPU_INLINE uint32_t PartCount(const StepRow& row, uint32_t window, uint32_t splits) {
  const uint32_t chunks = row.position / kChunkTokens - FirstSeen(row, window) / kChunkTokens + 1;
  return chunks < splits ? chunks : splits;
}

template <KvType kKeys, KvType kValues>
GPU_INLINE void AttendPart(const AttendParams& p, uint32_t part, uint32_t part_count) {
  struct Shared {
    AttendShared scores;
    Optional<kKeys != kF16, QueryCoefficients> query;
    Optional<kKeys == kInt4, UnitCoefficients> units;
    Optional<kValues != kF16, ValueCoefficients> values;
  };
  GPU_SHARED(Shared, shared);
  const uint32_t group = p.heads / p.kv_heads;
  const uint32_t slices = (group + kQueries - 1) / kQueries;
  const uint32_t row_index = BlockX() / (p.kv_heads * slices);
  const uint32_t kv_head = BlockX() / slices % p.kv_heads;
  const uint32_t first_query = BlockX() % slices * kQueries;
  const uint32_t queries = group - first_query < kQueries ? group - first_query : kQueries;
  const uint32_t first_head = kv_head * group + first_query;
  const StepRow& row = RowAt(p.rows, p.row_stride, row_index);
  AttendPlace place = {
      row, p.q + (size_t{row_index} * p.heads + first_head) * p.head_dim, kv_head, queries, 0, 0,
      0};
  const uint32_t first_seen = FirstSeen(row, p.window);
  const uint32_t last_chunk = row.position / kChunkTokens - (part_count - 1 - part);
  uint32_t chunk = part == 0 ? first_seen / kChunkTokens : last_chunk;
  const uint32_t groups = ScaleGroups(p.head_dim);
  // For the values, warps share out the heads and the channels of each.
  const uint32_t channel_groups = (p.head_dim + 31) / 32;
  const uint32_t head_step = kHeadWarps / channel_groups;
  struct States {
    SoftmaxState of[kQueries];  // For the heads that the warp computes, in order.
  };
  PerWarp<States, kHeadWarps> states;
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    GPU_UNROLL
    for (uint32_t h = 0; h < kQueries; ++h) {
      states[warp].of[h] = {Zero(), Set1(-__builtin_inff()), Zero()};
    }
    if constexpr (kKeys != kF16) {
      for (uint32_t i = warp; i < queries * groups; i += kHeadWarps) {
        RoundQuery<kKeys>(p, place.q, i / groups, i % groups, shared.query);
      }
    }
  });
  const float scale = p.cap > 0.0f ? 1.0f : p.scale;
  for (; chunk <= last_chunk; ++chunk) {
    place.base = chunk * kChunkTokens;
    place.begin = first_seen > place.base ? first_seen - place.base : 0;
    const uint32_t left = row.position + 1 - place.base;
    place.end = left < kChunkTokens ? left : kChunkTokens;
    ForWarps<kHeadWarps>([&](uint32_t warp) {
      F32 s[kQueries] = {};
      Scores<kKeys>(p, place, warp, shared.query, shared.units, s);
      const I32 token = Lane() + static_cast<int32_t>(32 * warp);
      const Mask seen =
          (token >= static_cast<int32_t>(place.begin)) & (token < static_cast<int32_t>(place.end));
      GPU_UNROLL
      for (uint32_t h = 0; h < kQueries; ++h) {
        if (p.cap > 0.0f) s[h] = Set1(p.cap) * Tanh(s[h] * Set1(p.scale / p.cap));
        Put(shared.scores.score[h], token, Select(seen, s[h], Set1(-__builtin_inff())));
      }
    });
    ForWarps<kHeadWarps>([&](uint32_t warp) {  // Two warps a head, 128 tokens each.
      const uint32_t h = warp / 2;
      const F32 top = LargestScore(shared.scores.score[h]) * Set1(scale);
      for (uint32_t t = warp % 2 * 128; t < warp % 2 * 128 + 128; t += 32) {
        const F32 s = Get<F32>(shared.scores.score[h] + t, Lane() * 4);
        Put(shared.scores.weight[h] + t, Lane(), WeightOf<kValues>(s, scale, top));
      }
    });
    if constexpr (kValues != kF16) {
      ForWarps<kHeadWarps>([&](uint32_t warp) {
        for (uint32_t i = warp; i < queries * groups; i += kHeadWarps) {
          const uint32_t h = i / groups;
          RoundWeights<kValues>(p, place, shared.scores.weight[h], h, i % groups, shared.values);
        }
      });
    }
    ForWarps<kHeadWarps>([&](uint32_t warp) {  // A lane has a channel.
      if (warp / channel_groups >= head_step) return;
      GPU_UNROLL
      for (uint32_t i = 0; i < kQueries; ++i) {
        const uint32_t h = warp / channel_groups + i * head_step;
        if (h >= queries) continue;
        const float* const weight = shared.scores.weight[h];
        SoftmaxState own = {Zero(), LargestScore(shared.scores.score[h]) * Set1(scale), Zero()};
        for (uint32_t t = place.begin / 16 * 16; t < place.end; t += 16) {
          own.sum = own.sum + Get<F32>(weight + t, Lane() % 16 * 4);
        }
        own.sum = SumHalf(own.sum);
        own.o =
            WeightedValues<kValues>(p, place, weight, h, warp % channel_groups * 32, shared.values);
        Join(own, states[warp].of[i]);
      }
    });
  }
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    if (warp / channel_groups >= head_step) return;
    const I32 channel = Lane() + static_cast<int32_t>(warp % channel_groups * 32);
    GPU_UNROLL
    for (uint32_t i = 0; i < kQueries; ++i) {
      const uint32_t h = warp / channel_groups + i * head_step;
      if (h >= queries) continue;
      float* const to =
          p.states + ((size_t{row_index} * p.heads + first_head + h) * p.splits + part) *
                         StateFloats(p.head_dim);
      Put(to, channel, states[warp].of[i].o, channel < static_cast<int32_t>(p.head_dim));
      Put(to + p.head_dim, Lane(), states[warp].of[i].max, channel == 0);
      Put(to + p.head_dim + 1, Lane(), states[warp].of[i].sum, channel == 0);
    }
  });
}

// BlockX counts rows and, in each, groups of up to kQueries heads that share a KV head. The blocks of
// different BlockY take the parts in turns.
template <KvType kKeys, KvType kValues>
GPU_INLINE void Attend(const AttendParams& p) {
  const uint32_t row = BlockX() / (p.kv_heads * DivideUp(p.heads / p.kv_heads, kQueries));
  const uint32_t part_count = PartCount(RowAt(p.rows, p.row_stride, row), p.window, p.splits);
  for (uint32_t part = BlockY(); part < part_count; part += p.blocks_y) {
    AttendPart<kKeys, kValues>(p, part, part_count);
  }
}

// A block for each run of heads that is a whole number of 32-blocks wide: one head, or two of an odd number
// of 16 channels. BlockX counts them, BlockY rows.
GPU_INLINE void JoinChunks(const JoinChunksParams& p) {
  struct Shared {
    float head[2 * kMaxGpuHeadDim];
  };
  GPU_SHARED(Shared, shared);
  const uint32_t heads = p.head_dim % 32 == 0 ? 1 : 2;
  const uint32_t width = heads * p.head_dim;
  const StepRow& row = RowAt(p.rows, p.row_stride, BlockY());
  const uint32_t part_count = PartCount(row, p.window, p.splits);
  ForWarps<kHeadWarps>([&](uint32_t warp) {
    for (uint32_t c = warp; c < heads * ((p.head_dim + 31) / 32); c += kHeadWarps) {
      const uint32_t head = c / ((p.head_dim + 31) / 32);
      const I32 channel = Lane() + static_cast<int32_t>(c % ((p.head_dim + 31) / 32) * 32);
      const Mask inside = channel < static_cast<int32_t>(p.head_dim);
      const I32 at = SelectInt(inside, channel, SetInt(0)) * 4;
      const float* from = p.states + (size_t{BlockY()} * p.heads + BlockX() * heads + head) *
                                         p.splits * StateFloats(p.head_dim);
      SoftmaxState state = {Zero(), Set1(-__builtin_inff()), Zero()};
      for (uint32_t i = 0; i < part_count; ++i, from += StateFloats(p.head_dim)) {
        Join({Get<F32>(from, at), Set1(from[p.head_dim]), Set1(from[p.head_dim + 1])}, state);
      }
      Put(shared.head + head * p.head_dim, channel, state.o / state.sum, inside);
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
      const size_t block = (size_t{BlockY()} * p.heads * p.head_dim + BlockX() * width) / 32 + b;
      if (p.values != nullptr) Put(p.values + block * 32, Lane(), v);
      WriteRecord(v, p.records + block * matmul::kRecordBytes);
    }
  });
}
