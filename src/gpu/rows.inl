// Everything that is done row by row: norms, quantization, activations, RoPE, logits. Included by
// gpu/kernels.inl. The order of each sum is that of kernels/rows/row_ops.inl.

// The sum of squares in every lane. On the CPU 64 values go into four sums of 16 lanes; here lane l
// has lane l % 16 of the sums l / 16 and 2 + l / 16. REQUIRES: count is a multiple of 16.
GPU_INLINE F32 SumOfSquares(const float* x, uint32_t count) {
  F32 low = Zero();
  F32 high = Zero();
  uint32_t i = 0;
  for (; i + 64 <= count; i += 64) {
    const F32 a = Get<F32>(x + i, Lane() * 4);
    const F32 b = Get<F32>(x + i + 32, Lane() * 4);
    low = Fma(a, a, low);
    high = Fma(b, b, high);
  }
  for (; i < count; i += 16) {
    const F32 v = Get<F32>(x + i, Lane() % 16 * 4);
    low = Select(Lane() < 16, Fma(v, v, low), low);
  }
  low = low + Xor(low, 16);
  high = high + Xor(high, 16);
  return SumHalf(low + high);
}

GPU_INLINE F32 NormFactor(const float* x, uint32_t count, float epsilon) {
  const F32 mean = SumOfSquares(x, count) / Set1(static_cast<float>(count));
  return Set1(1.0f) / Sqrt(mean + Set1(epsilon));
}

// One 32-block, a value a lane, as an activation record: see kernels/matmul/quantize_row.inl.
GPU_INLINE void WriteRecord(F32 v, unsigned char* record) {
  I32 largest = AsInt(v) & 0x7FFFFFFF;
  for (int mask = 16; mask > 0; mask /= 2) {
    const I32 other = Xor(largest, mask);
    largest = SelectInt(largest > other, largest, other);
  }
  const F32 max = AsFloat(largest);
  const Mask bad = largest >= (127 + 111) << 23;
  const Mask tiny = max < Set1(0x1p-100f);
  const F32 fine = AsFloat(AsInt(max / Set1(127.0f)) & ~3);
  const F32 scale = Select(bad, Set1(__builtin_nanf("")), Select(tiny, Zero(), fine));
  const F32 scaled = Select(bad | tiny, Zero(), v * (Set1(127.0f) / max));
  const I32 code = AsInt(scaled + Set1(matmul::kMagic)) - matmul::kMagicBits;
  Put(record, Lane(), code & 255);

  I32 half_sum = code;
  for (int mask = 8; mask > 0; mask /= 2) half_sum = half_sum + Xor(half_sum, mask);
  const I32 low = Shuffle(half_sum, SetInt(0));
  const I32 high = Shuffle(half_sum, SetInt(16));
  const I32 sum = low + high;
  const I32 numbers[8] = {AsInt(scale),
                          AsInt(Set1(-matmul::kMagic) * scale),
                          AsInt(scale * ToFloat(sum)),
                          matmul::kMagicBits - 8 * sum,
                          matmul::kMagicBits - 16 * sum,
                          matmul::kMagicBits - 128 * sum,
                          matmul::kMagicBits - 32 * low,
                          matmul::kMagicBits - 32 * high};
  I32 own = numbers[0];
  GPU_UNROLL
  for (int i = 1; i < 8; ++i) own = SelectInt(Lane() == i, numbers[i], own);
  Put(reinterpret_cast<int32_t*>(record + matmul::kSlotScale), Lane(), own, Lane() < 8);
}

// A block for each output row.
GPU_INLINE void Normalize(const NormalizeParams& p) {
  const uint32_t out_row = BlockX();
  const uint32_t row = p.sources == nullptr ? out_row : p.sources[out_row];
  float* const x = reinterpret_cast<float*>(p.rows + row * p.row_stride + p.x_offset);
  if (p.branch != nullptr) {
    const float* const branch = p.branch + size_t{row} * p.width;
    ForWarps<kRowWarps>([&](uint32_t warp) {
      const F32 factor =
          p.branch_norm == nullptr ? Set1(1.0f) : NormFactor(branch, p.width, p.epsilon);
      for (uint32_t i = warp * 32; i < p.width; i += kRowWarps * 32) {
        const I32 at = Lane() * 4;
        F32 added = Get<F32>(branch + i, at);
        if (p.branch_norm != nullptr) added = added * factor * Get<F32>(p.branch_norm + i, at);
        Put(x + i, Lane(), Get<F32>(x + i, at) + added * Set1(p.branch_scale));
      }
    });
  }
  const uint32_t blocks = p.width / 32;
  ForWarps<kRowWarps>([&](uint32_t warp) {
    const F32 factor = NormFactor(x, p.width, p.epsilon);
    for (uint32_t b = warp; b < blocks; b += kRowWarps) {
      const I32 at = Lane() * 4;
      const F32 normed = Get<F32>(x + b * 32, at) * factor * Get<F32>(p.norm + b * 32, at);
      const size_t first = size_t{out_row} * p.width + b * 32;
      if (p.hidden != nullptr) Put(p.hidden + first, Lane(), normed);
      const F32 scaled = normed * Set1(p.scale);
      if (p.values != nullptr) Put(p.values + first, Lane(), scaled);
      WriteRecord(scaled, p.records + (size_t{out_row} * blocks + b) * matmul::kRecordBytes);
    }
  });
}

// A warp for each 32-block: BlockX counts rows, BlockY groups of eight.
GPU_INLINE void Activate(const ActivateParams& p) {
  const uint32_t blocks = p.width / 32;
  ForWarps<kRowWarps>([&](uint32_t warp) {
    const uint32_t b = BlockY() * kRowWarps + warp;
    if (b >= blocks) return;
    const size_t first = size_t{BlockX()} * p.width + b * 32;
    const F32 g = Get<F32>(p.gate + first, Lane() * 4);
    F32 inner = g;
    if (p.is_gelu != 0) {
      inner = g * Fma(g * g, Set1(0.0713548162726f), Set1(1.59576912161f));
    }
    const F32 out = g * Logistic(inner) * Get<F32>(p.up + first, Lane() * 4);
    if (p.values != nullptr) Put(p.values + first, Lane(), out);
    WriteRecord(out, p.records + (size_t{BlockX()} * blocks + b) * matmul::kRecordBytes);
  });
}

// A warp for each block of kLogitsBlock logits: BlockX counts rows, BlockY groups of eight.
GPU_INLINE void FinishLogits(const LogitsParams& p) {
  const uint32_t blocks = (p.vocab + kLogitsBlock - 1) / kLogitsBlock;
  ForWarps<kRowWarps>([&](uint32_t warp) {
    const uint32_t b = BlockY() * kRowWarps + warp;
    if (b >= blocks) return;
    float* const logits = p.logits + size_t{BlockX()} * p.vocab + b * kLogitsBlock;
    const uint32_t left = p.vocab - b * kLogitsBlock;
    const int count = static_cast<int>(left < kLogitsBlock ? left : kLogitsBlock);
    F32 largest = Set1(-__builtin_inff());
    for (int i = 0; i < count; i += 32) {
      const I32 index = Lane() + i;
      const Mask inside = index < count;
      F32 v = Get<F32>(logits, index * 4, inside);
      if (p.cap > 0.0f) {
        v = Set1(p.cap) * Tanh(v * Set1(1.0f / p.cap));
        Put(logits, index, v, inside);
      }
      largest = Select(inside, Max(v, largest), largest);
    }
    largest = Max(largest, Xor(largest, 16));
    Put(p.maxima + size_t{BlockX()} * blocks + b, Lane(), MaxHalf(largest), Lane() == 0);
  });
}

// Integers in the order of the floats.
GPU_INLINE I32 OrderOf(F32 x) {
  const I32 bits = AsInt(x);
  return bits ^ ((bits >> 31) & 0x7FFFFFFF);
}

// Copies `count` floats. Every warp of the block must call it, and each copies a part.
GPU_INLINE void CopyFloats(const float* from, uint32_t count, uint32_t warp, float* to) {
  for (uint32_t i = warp * 32; i < count; i += kRowWarps * 32) {
    const I32 at = Lane() + static_cast<int32_t>(i);
    const Mask inside = at < static_cast<int32_t>(count);
    Put(to, at, Get<F32>(from, SelectInt(inside, at, SetInt(0)) * 4), inside);
  }
}

// Lists a row's largest logits: the wanted number, and some more. A block for each row. The threshold is the
// largest value that the maxima of `wanted` blocks reach. So at least `wanted` logits reach it.
GPU_INLINE void FindLargest(const LargestParams& p) {
  const uint32_t wanted = p.wanted[BlockX()];
  if (wanted == 0) return;
  const uint32_t blocks = (p.vocab + kLogitsBlock - 1) / kLogitsBlock;
  const float* const maxima = p.maxima + size_t{BlockX()} * blocks;
  int32_t* const found = p.found + size_t{BlockX()} * kFoundNumbers;
  ForWarps<kRowWarps>([&](uint32_t warp) {
    if (warp == 0) Put(found, Lane(), SetInt(0), Lane() == 0);
  });
  ForWarps<kRowWarps>([&](uint32_t warp) {
    // Found bit by bit.
    I32 threshold = SetInt(static_cast<int32_t>(0x80000000u));
    for (int bit = 31; bit >= 0; --bit) {
      const I32 next = threshold ^ SetInt(static_cast<int32_t>(1u << bit));
      I32 count = SetInt(0);
      for (uint32_t i = 0; i < blocks; i += 32) {
        const I32 at = Lane() + static_cast<int32_t>(i);
        const Mask inside = at < static_cast<int32_t>(blocks);
        const F32 max = Get<F32>(maxima, SelectInt(inside, at, SetInt(0)) * 4);
        count = count + SelectInt(inside & (OrderOf(max) >= next), SetInt(1), SetInt(0));
      }
      for (int mask = 16; mask > 0; mask /= 2) count = count + Xor(count, mask);
      threshold = SelectInt(count >= static_cast<int32_t>(wanted), next, threshold);
    }
    for (uint32_t b = warp; b < blocks; b += kRowWarps) {
      if (First(OrderOf(Set1(maxima[b]))) < First(threshold)) continue;
      for (uint32_t i = 0; i < kLogitsBlock; i += 32) {
        const I32 at = Lane() + static_cast<int32_t>(b * kLogitsBlock + i);
        const Mask inside = at < static_cast<int32_t>(p.vocab);
        const F32 logit =
            Get<F32>(p.logits + size_t{BlockX()} * p.vocab, SelectInt(inside, at, SetInt(0)) * 4);
        const Mask large = inside & (OrderOf(logit) >= threshold);
        const I32 place = TakeNumber(found, large);
        const Mask fits = large & (place < static_cast<int32_t>(kMostFound));
        Put(found + 1, place * 2, at, fits);
        Put(found + 2, place * 2, AsInt(logit), fits);
      }
    }
  });
  ForWarps<kRowWarps>([&](uint32_t warp) {
    if (found[0] <= static_cast<int32_t>(kMostFound)) return;
    const size_t first = size_t{BlockX()} * p.vocab;
    CopyFloats(p.logits + first, p.vocab, warp, p.host_logits + first);
    CopyFloats(maxima, blocks, warp, p.host_maxima + size_t{BlockX()} * blocks);
  });
}

// Measure the device's limits for `kvasir bench`.
GPU_INLINE void MeasureReads(const MeasureParams& p) {
  ForWarps<kRowWarps>([&](uint32_t warp) {
    U32 sum = AsUnsigned(SetInt(0));
    const uint64_t step = uint64_t{p.blocks} * kRowWarps * 1024;
    for (uint64_t at = (uint64_t{BlockX()} * kRowWarps + warp) * 1024; at < p.bytes; at += step) {
      GPU_UNROLL
      for (int i = 0; i < 8; ++i) sum = sum ^ Get<U32>(p.data + at + i * 128, Lane() * 4);
    }
    Put(p.out, Lane(), AsSigned(sum), AsSigned(sum) == 0x12345678);
  });
}
GPU_INLINE void MeasureProducts(const MeasureParams& p) {
  ForWarps<kRowWarps>([&](uint32_t) {
    const U32 any = AsUnsigned(Lane());
    const U32 a[4] = {any, any, any, any};
    const U32 b[2] = {any, any};
    I32 sum[8][4] = {};
    for (uint32_t round = 0; round < p.rounds; ++round) {
      GPU_UNROLL
      for (int i = 0; i < 8; ++i) {
        const I32 start[2] = {sum[i][0], sum[i][3]};
        Mma32(sum[i], a, b, start);
      }
    }
    I32 total = SetInt(0);
    GPU_UNROLL
    for (int i = 0; i < 8; ++i) total = total + sum[i][0] + sum[i][3];
    Put(p.out, Lane(), total, total == 0x12345678);
  });
}
