// Everything before attention: RoPE, and storing KV in its blocks. Included by gpu/kernels.inl.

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
    F32 x[2] = {Get<F32>(head + first, Lane() * 4, inside), Zero()};
    if (count == 64) x[1] = Get<F32>(head + first + 32, Lane() * 4);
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
  range.base = FloatOfHalf(range.minimum);
  range.scale = FiniteHalf(Max(high - range.base, Zero()) / Set1(15.0f));
  range.inverse = InverseOf(FloatOfHalf(range.scale));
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
    const F32 inverse = InverseOf(FloatOfHalf(group.scale));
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
    const F32 x = Get<F32>(head, first * 4, inside);
    const F32 y = Get<F32>(head, second * 4, inside);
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
          // Idle lanes repeat the read of another lane, which must not write before they have.
          const F32 x = value(SelectInt(inside, channel, SetInt(static_cast<int32_t>(d))) * 4);
          SyncWarp();
          Put(head, channel, x, inside);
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
