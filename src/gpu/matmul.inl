// Products of activations with packed matrices: out[r][o] = sum_k w[o][k] x[r][k]. Included by
// gpu/kernels.inl. Weights are the CPU's panels (kernels/matmul/layout.h), and each output adds up its
// 32-blocks in the CPU's order (kernels/matmul/matmul.inl). The integer sums inside a 32-block are exact,
// so their order is free.

template <WeightFormat F>
constexpr WeightFormatTraits kTraits = kWeightFormats[static_cast<int>(F)];
template <WeightFormat F>
constexpr matmul::PanelLayout kLayout = matmul::kPanelLayouts.of[static_cast<int>(F)];

// A 32-block of a panel.
struct PanelBlock {
  const unsigned char* lines;
  const unsigned char* planes;
  const unsigned char* scales;
  const unsigned char* header;
};
template <WeightFormat F>
GPU_INLINE PanelBlock BlockOf(const unsigned char* panel, uint32_t block) {
  constexpr matmul::PanelLayout layout = kLayout<F>;
  const uint32_t pair = block / 2;
  const uint32_t half = block % 2;
  const uint32_t group = pair / matmul::kPairsPerHeader;
  const unsigned char* const start =
      panel + size_t{pair} * layout.pair_bytes + (group + 1) * layout.header_bytes;
  return {
      start + half * layout.line_bytes, start + layout.plane_offset + half * layout.plane_bytes,
      start + layout.scale_offset + half * layout.scale_bytes,
      panel + size_t{group} * (matmul::kPairsPerHeader * layout.pair_bytes + layout.header_bytes)};
}

// The codes 0..15 in four bytes become what they stand for, plus 128.
GPU_INLINE U32 LookUp(const int8_t* values, U32 codes) {
  uint32_t table[4] = {};
  GPU_UNROLL
  for (int i = 0; i < 16; ++i) {
    table[i / 4] |= static_cast<uint32_t>(values[i] + 128) << (i % 4 * 8);
  }
  const U32 selector =
      (codes & 7u) | (codes >> 4 & 0x70u) | (codes >> 8 & 0x700u) | (codes >> 12 & 0x7000u);
  const U32 upper = (codes >> 3 & 0x01010101u) * 255u;
  return (Permute(table[0], table[1], selector) & ~upper) |
         (Permute(table[2], table[3], selector) & upper);
}

// Codes k = 4 group .. 4 group + 3 of output `row` (0..15), one a byte; both may differ by lane.
// `offset` is added to every address.
template <WeightFormat F>
GPU_INLINE U32 Codes(const PanelBlock& block, I32 row, I32 group, I32 line_offset,
                     I32 plane_offset) {
  constexpr matmul::PanelLayout layout = kLayout<F>;
  U32 codes = AsUnsigned(SetInt(0));
  if constexpr (layout.line_bits == 8) {
    codes = Get<U32>(block.lines, group * 64 + row * 4 + line_offset);
  } else if constexpr (layout.line_bits == 4) {
    const U32 line = Get<U32>(block.lines, (group >> 1) * 64 + row * 4 + line_offset);
    codes = line >> AsUnsigned((group & 1) * 4) & 0x0F0F0F0Fu;
  }
  constexpr int pairs = layout.plane_bits & 2;
  if constexpr (pairs != 0) {
    const U32 plane = Get<U32>(block.planes, (group >> 2) * 64 + row * 4 + plane_offset);
    codes |= (plane >> AsUnsigned((group & 3) * 2) & 0x03030303u) << layout.line_bits;
  }
  if constexpr (layout.plane_bits % 2 != 0) {
    const U32 plane = Get<U32>(block.planes, row * 4 + plane_offset + 64 * pairs);
    codes |= (plane >> AsUnsigned(group) & 0x01010101u) << (layout.line_bits + pairs);
  }
  if constexpr (kTraits<F>.code_values != nullptr) codes = LookUp(kTraits<F>.code_values, codes);
  if constexpr (F == WeightFormat::kQ2_0) codes = codes + 0x01010101u * matmul::kQ20Offset;
  return codes;
}

// Scales and minima of an output's 32-block, one for each half where the format has two.
struct Scales {
  F32 scale[2];
  F32 minimum[2];
};
// `offset` leads to the scales of the second 32-block of a pair, or is 0.
template <WeightFormat F>
GPU_INLINE Scales ScalesOf(const PanelBlock& block, I32 row, I32 offset) {
  constexpr WeightFormatTraits traits = kTraits<F>;
  Scales s = {};
  if constexpr (F == WeightFormat::kMXFP4) {
    s.scale[0] = AsFloat(
        (GetByte(block.scales, row * 2 + offset) | GetByte(block.scales + 1, row * 2 + offset) << 8)
        << 16);
  } else if constexpr (F == WeightFormat::kNVFP4) {
    const F32 d = Get<F32>(block.header, row * 4);
    s.scale[0] = d * FloatOfHalf(GetByte(block.scales, row + offset) << 7);
    s.scale[1] = d * FloatOfHalf(GetByte(block.scales + 16, row + offset) << 7);
  } else if constexpr (!traits.has_super_blocks()) {
    s.scale[0] = GetHalf(block.scales, row * 2 + offset);
    if constexpr (traits.minima == 1) s.minimum[0] = GetHalf(block.scales + 32, row * 2 + offset);
  } else if constexpr (traits.minima == 0) {
    F32 d = GetHalf(block.header, row * 2);
    if constexpr (traits.scale_factor != 1) d = d * traits.scale_factor;
    s.scale[0] = d * ToFloat(GetSignedByte(block.scales, row + offset));
    if constexpr (traits.scales == 2) {
      s.scale[1] = d * ToFloat(GetSignedByte(block.scales + 16, row + offset));
    }
  } else {
    const F32 d = GetHalf(block.header, row * 2);
    const F32 m = GetHalf(block.header + 32, row * 2);
    const I32 first = GetByte(block.scales, row + offset);
    const I32 second = GetByte(block.scales + 16, row + offset);
    if constexpr (traits.minima == 1) {
      s.scale[0] = d * ToFloat(first);
      s.minimum[0] = -(m * ToFloat(second));
    } else {
      s.scale[0] = d * ToFloat(first & 15);
      s.scale[1] = d * ToFloat(second & 15);
      s.minimum[0] = -(m * ToFloat(first >> 4));
      s.minimum[1] = -(m * ToFloat(second >> 4));
    }
  }
  return s;
}

// Where the integer sum of a half (or, with one scale, of a whole 32-block) starts, so that its bits are
// those of the float kMagic + sum(w * q).
template <WeightFormat F>
GPU_INLINE I32 StartOf(const unsigned char* record, I32 offset, int half) {
  constexpr int zero = kTraits<F>.code_values != nullptr ? 128
                       : F == WeightFormat::kQ2_0        ? 8
                                                         : kTraits<F>.zero_code();
  if constexpr (zero == 0) return SetInt(matmul::kMagicBits);
  if constexpr (kTraits<F>.scales == 2) {
    const I32 start = Get<I32>(record + matmul::kSlotZero32Low + 4 * half, offset);
    // 32 times the sum of the codes is exact; another zero code takes its share of that.
    if constexpr (zero == 32) return start;
    if constexpr (zero == 128) return matmul::kMagicBits - (matmul::kMagicBits - start) * 4;
    return matmul::kMagicBits - (matmul::kMagicBits - start) / (32 / (zero % 32 == 0 ? 32 : zero));
  }
  constexpr int slot = zero == 8    ? matmul::kSlotZero8
                       : zero == 16 ? matmul::kSlotZero16
                                    : matmul::kSlotZero128;
  return Get<I32>(record + slot, offset);
}

// What the weights' minima multiply: the sum of the activations, of each half where there are two.
template <WeightFormat F>
GPU_INLINE void ActivationSums(const unsigned char* record, I32 offset, F32 (&sums)[2]) {
  if constexpr (kTraits<F>.minima == 1) {
    sums[0] = Get<F32>(record + matmul::kSlotScaleSum, offset);
  } else if constexpr (kTraits<F>.minima == 2) {
    const F32 d = Get<F32>(record + matmul::kSlotScale, offset);
    GPU_UNROLL
    for (int half = 0; half < 2; ++half) {
      const I32 start = Get<I32>(record + matmul::kSlotZero32Low + 4 * half, offset);
      sums[half] = ToFloat((matmul::kMagicBits - start) >> 5) * d;
    }
  }
}

// acc += one 32-block, from its ScaledSum and ActivationSums by half. In the CPU's order: the minimum
// first, but the two minima of halves last.
template <WeightFormat F>
GPU_INLINE F32 AddBlock(const Scales& s, const F32 (&scaled)[2], const F32 (&sums)[2], F32 acc) {
  constexpr WeightFormatTraits traits = kTraits<F>;
  if constexpr (traits.minima == 1) acc = Fma(s.minimum[0], sums[0], acc);
  acc = Fma(scaled[0], s.scale[0], acc);
  if constexpr (traits.scales == 2) acc = Fma(scaled[1], s.scale[1], acc);
  if constexpr (traits.minima == 2) {
    acc = Fma(s.minimum[1], sums[1], Fma(s.minimum[0], sums[0], acc));
  }
  return acc;
}

// The activation's scale times an integer sum, rounded once.
GPU_INLINE F32 ScaledSum(I32 bits, const unsigned char* record, I32 offset) {
  const F32 d = Get<F32>(record + matmul::kSlotScale, offset);
  return Fma(AsFloat(bits), d, d * Set1(-matmul::kMagic));
}

// Finds the matrix of panel `*panel` and changes `*panel` to the panel's number in that matrix.
GPU_INLINE ProductParams::Matrix MatrixOf(const ProductParams& p, uint32_t* panel) {
  uint32_t i = 0;
  while (i < 2 && *panel >= p.matrix[i].panels) *panel -= p.matrix[i++].panels;
  return p.matrix[i];
}

// `row` counts from `first_row`, so that offsets fit into 31 bits.
GPU_INLINE void Store(const ProductParams& p, const ProductParams::Matrix& matrix,
                      uint32_t first_row, I32 row, I32 output, F32 value) {
  const Mask inside = (row < static_cast<int32_t>(p.rows - first_row)) &
                      (output < static_cast<int32_t>(matrix.out_rows));
  float* const out = matrix.out + first_row * matrix.out_stride;
  const I32 at = row * static_cast<int32_t>(matrix.out_stride) + output;
  if (p.add != 0) value = Get<F32>(out, at * 4, inside) + value;
  Put(out, at, value, inside);
}

// --- Up to kRows rows: limited by the bytes of the weights. ---
// A block takes one panel. kFewWarps warps share out the 32-blocks of a chunk and leave the terms of the
// sums in shared memory. While they work on the next chunk, further warps add those up in order, with
// 16 lanes a row. These touch no global memory, because their path is the longest.
template <WeightFormat F>
constexpr uint32_t kChunk = kTraits<F>.scales == 2 ? 16 : 32;  // 32-blocks.

// What one 32-block adds to 16 outputs, by half. Weights that are floats use `scaled` alone.
template <WeightFormat F, int kRows>
struct Terms {
  static constexpr int kScales = kTraits<F>.scales == 2 ? 2 : 1;
  static constexpr int kMinima = kTraits<F>.minima == 2 ? 2 : 1;
  float scaled[kScales][kRows][16];
  float scale[kScales][16];
  float minimum[kMinima][16];
  float activation_sum[kMinima][kRows];
};

// The panel and the rows of a block.
struct FewRows {
  const unsigned char* panel;
  uint32_t first_row;
  uint32_t rows;
};

// The terms of 32-blocks b and b + 1, one in each half of the lanes. If there is no second one, the upper
// half multiplies the panel's zeros by the first one's activations.
template <WeightFormat F, int kRows>
GPU_INLINE void QuantizedTerms(const ProductParams& p, const FewRows& place, uint32_t b,
                               Terms<F, kRows>& to) {
  constexpr int kSums = kTraits<F>.scales;
  constexpr int kMinima = kTraits<F>.minima;
  const I32 half = Lane() / 16;
  const I32 output = Lane() % 16;
  const I32 own = half * static_cast<int32_t>(sizeof(to) / sizeof(float));
  const I32 next = half * static_cast<int32_t>(b + 1 < p.blocks ? matmul::kRecordBytes : 0);
  const PanelBlock block = BlockOf<F>(place.panel, b);
  U32 w[8];
  GPU_UNROLL
  for (int g = 0; g < 8; ++g) {
    w[g] = Codes<F>(block, output, SetInt(g), half * static_cast<int32_t>(kLayout<F>.line_bytes),
                    half * static_cast<int32_t>(kLayout<F>.plane_bytes));
  }
  const Scales s = ScalesOf<F>(block, output, half * static_cast<int32_t>(kLayout<F>.scale_bytes));
  GPU_UNROLL
  for (int i = 0; i < kSums; ++i) Put(to.scale[i], own + output, s.scale[i]);
  GPU_UNROLL
  for (int i = 0; i < kMinima; ++i) Put(to.minimum[i], own + output, s.minimum[i]);
  for (uint32_t r = 0; r < place.rows; ++r) {
    const unsigned char* const record =
        p.records + (size_t{place.first_row + r} * p.blocks + b) * matmul::kRecordBytes;
    I32 sum[kSums];
    GPU_UNROLL
    for (int i = 0; i < kSums; ++i) sum[i] = StartOf<F>(record, next, i);
    GPU_UNROLL
    for (int g = 0; g < 8; ++g) {
      I32& part = sum[kSums == 2 ? g / 4 : 0];
      part = Dot4(w[g], Get<U32>(record, next + g * 4), part);
    }
    GPU_UNROLL
    for (int i = 0; i < kSums; ++i) {
      Put(to.scaled[i][r], own + output, ScaledSum(sum[i], record, next));
    }
    F32 sums[2] = {};
    ActivationSums<F>(record, next, sums);
    GPU_UNROLL
    for (int i = 0; i < kMinima; ++i) Put(to.activation_sum[i] + r, own, sums[i], output == 0);
  }
}

// The terms of 32-blocks b to b + 3, or to the last one. Each has eight lanes, and a lane two outputs.
template <WeightFormat F, int kRows>
GPU_INLINE void FloatTerms(const ProductParams& p, const FewRows& place, uint32_t b,
                           Terms<F, kRows>& to) {
  constexpr int kBytes = F == WeightFormat::kF32 ? 4 : 2;
  const I32 output = Lane() % 8 * 2;
  const I32 block = AtMost(Lane() / 8, p.blocks - 1 - b);
  const unsigned char* const lines = place.panel + size_t{b} * 32 * 16 * kBytes;
  const I32 at = (block * (32 * 16) + output) * kBytes;
  F32 w[32][2];
  GPU_UNROLL
  for (int k = 0; k < 32; ++k) {
    const unsigned char* const line = lines + k * 16 * kBytes;
    const I32 word = Get<I32>(line, at);
    if constexpr (F == WeightFormat::kF32) {
      w[k][0] = AsFloat(word);
      w[k][1] = Get<F32>(line + 4, at);
    } else if constexpr (F == WeightFormat::kF16) {
      w[k][0] = FloatOfHalf(word);
      w[k][1] = FloatOfHalf(word >> 16);
    } else {
      w[k][0] = AsFloat(word << 16);
      w[k][1] = AsFloat(word & ~0xFFFF);
    }
  }
  const I32 own = Lane() / 8 * static_cast<int32_t>(sizeof(to) / sizeof(float)) + output;
  for (uint32_t r = 0; r < place.rows; ++r) {
    const float* const x = p.values + (size_t{place.first_row + r} * p.blocks + b) * 32;
    F32 sum[2] = {};
    GPU_UNROLL
    for (int k = 0; k < 32; ++k) {
      const F32 value = Get<F32>(x + k, block * (32 * 4));
      sum[0] = Fma(w[k][0], value, sum[0]);
      sum[1] = Fma(w[k][1], value, sum[1]);
    }
    Put(to.scaled[0][r], own, sum[0]);
    Put(to.scaled[0][r] + 1, own, sum[1]);
  }
}

template <WeightFormat F, int kRows>
GPU_INLINE F32 AddTerms(const Terms<F, kRows>& terms, I32 row, F32 acc) {
  const I32 output = Lane() % 16 * 4;
  if constexpr (!kTraits<F>.is_quantized()) {
    return acc + Get<F32>(terms.scaled[0], row * 64 + output);
  }
  Scales s = {};
  F32 scaled[2] = {};
  F32 sums[2] = {};
  GPU_UNROLL
  for (int i = 0; i < kTraits<F>.scales; ++i) {
    scaled[i] = Get<F32>(terms.scaled[i], row * 64 + output);
    s.scale[i] = Get<F32>(terms.scale[i], output);
  }
  GPU_UNROLL
  for (int i = 0; i < kTraits<F>.minima; ++i) {
    sums[i] = Get<F32>(terms.activation_sum[i], row * 4);
    s.minimum[i] = Get<F32>(terms.minimum[i], output);
  }
  return AddBlock<F>(s, scaled, sums, acc);
}

// BlockX counts panels and, in each, groups of kRows rows. So the groups find their panel in the cache.
template <WeightFormat F, int kRows>
GPU_INLINE void MultiplyFew(const ProductParams& p) {
  constexpr int kWarps = FewRowsWarps(kRows);
  struct Shared {
    Terms<F, kRows> terms[2][kChunk<F>];
  };
  GPU_SHARED(Shared, shared);
  const uint32_t groups = kRows == 1 ? 1 : DivideUp(p.rows, kRows);
  uint32_t panel = BlockX() / groups;
  const ProductParams::Matrix matrix = MatrixOf(p, &panel);
  const uint32_t first_row = BlockX() % groups * kRows;
  const FewRows place = {matrix.weights + size_t{panel} * p.panel_bytes, first_row,
                         kRows == 1 ? 1 : Smaller(kRows, p.rows - first_row)};
  PerWarp<F32, kWarps> acc = {};
  const uint32_t chunks = DivideUp(p.blocks, kChunk<F>);
  for (uint32_t chunk = 0; chunk <= chunks; ++chunk) {
    ForWarps<kWarps>([&](uint32_t warp) {
      const uint32_t begin = chunk * kChunk<F>;
      if (warp < kFewWarps) {
        constexpr uint32_t kStep = kTraits<F>.is_quantized() ? 2 : 4;
        const uint32_t end = Smaller(begin + kChunk<F>, p.blocks);
        for (uint32_t b = begin + kStep * warp; b < end; b += kStep * kFewWarps) {
          if constexpr (kTraits<F>.is_quantized()) {
            QuantizedTerms(p, place, b, shared.terms[chunk % 2][b - begin]);
          } else {
            FloatTerms(p, place, b, shared.terms[chunk % 2][b - begin]);
          }
        }
        return;
      }
      if (chunk == 0 || 2 * (warp - kFewWarps) >= place.rows) return;
      const I32 row = Lane() / 16 + static_cast<int32_t>(2 * (warp - kFewWarps));
      const I32 existing = AtMost(row, place.rows - 1);
      const uint32_t count = Smaller(kChunk<F>, p.blocks + kChunk<F> - begin);
      for (uint32_t b = 0; b < count; ++b) {
        acc[warp] = AddTerms(shared.terms[(chunk - 1) % 2][b], existing, acc[warp]);
      }
      if (chunk < chunks) return;
      Store(p, matrix, first_row, row, Lane() % 16 + static_cast<int32_t>(panel * 16), acc[warp]);
    });
  }
}

// --- Many rows: integer tensor cores. ---
// A warp takes kPanels panels and kTiles tiles of 8 rows. BlockX counts groups of panels, BlockY groups
// of kManyRows rows. More panels per warp need fewer loads. Fewer panels keep more warps busy.
constexpr uint32_t kManyWarps = 4;

template <WeightFormat F, uint32_t kPanels, uint32_t kTiles>
GPU_INLINE void MultiplyMany(const ProductParams& p) {
  constexpr uint32_t kWarpsAPanel = kManyRows / (8 * kTiles);
  constexpr uint32_t kBlockPanels = kManyWarps / kWarpsAPanel * kPanels;
  static_assert(kBlockPanels == 1 || kBlockPanels == kManyPanels);
  constexpr int kSums = kTraits<F>.scales;
  const I32 g = Lane() / 4;
  const I32 t = Lane() % 4;
  const int32_t row_bytes = static_cast<int32_t>(p.blocks * matmul::kRecordBytes);
  const int32_t last_row = static_cast<int32_t>(p.rows) - 1;
  const uint32_t panels = p.matrix[0].panels + p.matrix[1].panels + p.matrix[2].panels;
  ForWarps<kManyWarps>([&](uint32_t warp) {
    const uint32_t first_panel = BlockX() * kBlockPanels + warp / kWarpsAPanel * kPanels;
    const int32_t first_row =
        static_cast<int32_t>(BlockY() * kManyRows + warp % kWarpsAPanel * kTiles * 8);
    if (first_panel >= panels || first_row > last_row) return;
    ProductParams::Matrix matrix[kPanels];
    uint32_t index[kPanels];
    const unsigned char* panel[kPanels];
    GPU_UNROLL
    for (uint32_t i = 0; i < kPanels; ++i) {
      index[i] = first_panel + i < panels ? first_panel + i : panels - 1;
      matrix[i] = MatrixOf(p, &index[i]);
      panel[i] = matrix[i].weights + size_t{index[i]} * p.panel_bytes;
    }
    // Rows beyond the last are computed like the last and not stored. Of the activations a lane needs
    // row g for the product and rows 2 t and 2 t + 1 for the scales.
    I32 codes_at[kTiles], scales_at[kTiles][2];
    GPU_UNROLL
    for (uint32_t j = 0; j < kTiles; ++j) {
      const auto row_offset = [&](I32 row) {
        row = row + (first_row + static_cast<int32_t>(j) * 8);
        return SelectInt(row > last_row, SetInt(last_row), row) * row_bytes;
      };
      codes_at[j] = row_offset(g) + t * 4;
      scales_at[j][0] = row_offset(t * 2);
      scales_at[j][1] = row_offset(t * 2 + 1);
    }
    F32 acc[kPanels][kTiles][4] = {};
    for (uint32_t b = 0; b < p.blocks; ++b) {
      const unsigned char* const records = p.records + size_t{b} * matmul::kRecordBytes;
      U32 a[kPanels][4];
      Scales scales[kPanels][2];
      GPU_UNROLL
      for (uint32_t i = 0; i < kPanels; ++i) {
        const PanelBlock block = BlockOf<F>(panel[i], b);
        GPU_UNROLL
        for (int n = 0; n < 4; ++n) {
          a[i][n] = Codes<F>(block, g + n % 2 * 8, t + n / 2 * 4, SetInt(0), SetInt(0));
        }
        GPU_UNROLL
        for (int n = 0; n < 2; ++n) scales[i][n] = ScalesOf<F>(block, g + n * 8, SetInt(0));
      }
      GPU_UNROLL
      for (uint32_t j = 0; j < kTiles; ++j) {
        const U32 x[2] = {Get<U32>(records, codes_at[j]), Get<U32>(records, codes_at[j] + 16)};
        I32 start[2][2];
        GPU_UNROLL
        for (int n = 0; n < 2; ++n) {
          GPU_UNROLL
          for (int h = 0; h < kSums; ++h) start[h][n] = StartOf<F>(records, scales_at[j][n], h);
        }
        GPU_UNROLL
        for (uint32_t i = 0; i < kPanels; ++i) {
          I32 sum[2][4];
          if constexpr (kSums == 1) {
            Mma32(sum[0], a[i], x, start[0]);
          } else {
            Mma16(sum[0], a[i][0], a[i][1], x[0], start[0]);
            Mma16(sum[1], a[i][2], a[i][3], x[1], start[1]);
          }
          GPU_UNROLL
          for (int n = 0; n < 4; ++n) {
            F32 scaled[2];
            GPU_UNROLL
            for (int h = 0; h < kSums; ++h) {
              scaled[h] = ScaledSum(sum[h][n], records, scales_at[j][n % 2]);
            }
            F32 sums[2] = {};
            ActivationSums<F>(records, scales_at[j][n % 2], sums);
            acc[i][j][n] = AddBlock<F>(scales[i][n / 2], scaled, sums, acc[i][j][n]);
          }
        }
      }
    }
    GPU_UNROLL
    for (uint32_t i = 0; i < kPanels; ++i) {
      // A panel beyond the last one is the last one again, and stored twice it would be added twice.
      if (first_panel + i >= panels) continue;
      GPU_UNROLL
      for (uint32_t j = 0; j < kTiles; ++j) {
        GPU_UNROLL
        for (int n = 0; n < 4; ++n) {
          Store(p, matrix[i], static_cast<uint32_t>(first_row),
                t * 2 + (static_cast<int32_t>(j) * 8 + n % 2),
                g + static_cast<int32_t>(index[i] * 16) + n / 2 * 8, acc[i][j][n]);
        }
      }
    }
  });
}
