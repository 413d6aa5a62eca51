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
  return codes;
}

// Scales and minima of an output's 32-block, one for each half where the format has two.
struct Scales {
  F32 scale[2];
  F32 minimum[2];
};
template <WeightFormat F>
GPU_INLINE Scales ScalesOf(const PanelBlock& block, I32 row) {
  constexpr WeightFormatTraits traits = kTraits<F>;
  Scales s = {};
  if constexpr (F == WeightFormat::kMXFP4) {
    s.scale[0] =
        AsFloat((GetByte(block.scales, row * 2) | GetByte(block.scales + 1, row * 2) << 8) << 16);
  } else if constexpr (!traits.has_super_blocks()) {
    s.scale[0] = GetHalf(block.scales, row * 2);
    if constexpr (traits.minima == 1) s.minimum[0] = GetHalf(block.scales + 32, row * 2);
  } else if constexpr (traits.minima == 0) {
    F32 d = GetHalf(block.header, row * 2);
    if constexpr (traits.scale_factor != 1) d = d * traits.scale_factor;
    s.scale[0] = d * ToFloat(GetSignedByte(block.scales, row));
    if constexpr (traits.scales == 2) {
      s.scale[1] = d * ToFloat(GetSignedByte(block.scales + 16, row));
    }
  } else {
    const F32 d = GetHalf(block.header, row * 2);
    const F32 m = GetHalf(block.header + 32, row * 2);
    const I32 first = GetByte(block.scales, row);
    const I32 second = GetByte(block.scales + 16, row);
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
  constexpr int zero = kTraits<F>.code_values != nullptr ? 128 : kTraits<F>.zero_code();
  if constexpr (zero == 0) return SetInt(matmul::kMagicBits);
  if constexpr (kTraits<F>.scales == 2) {
    const I32 start = Get<I32>(record + matmul::kSlotZero32Low + 4 * half, offset);
    // 32 times the sum of the codes is exact; a smaller zero code takes its share of that.
    if constexpr (zero == 32) return start;
    return matmul::kMagicBits - (matmul::kMagicBits - start) / (32 / (zero == 0 ? 32 : zero));
  }
  constexpr int slot = zero == 8    ? matmul::kSlotZero8
                       : zero == 16 ? matmul::kSlotZero16
                                    : matmul::kSlotZero128;
  return Get<I32>(record + slot, offset);
}

// acc += one 32-block: `sums` are the bits of kMagic + integer sum, by half. In the CPU's order: the
// minimum first, but the two minima of halves last.
template <WeightFormat F>
GPU_INLINE F32 AddBlock(const Scales& s, const F32 (&scaled)[2], const unsigned char* record,
                        I32 offset, F32 acc) {
  constexpr WeightFormatTraits traits = kTraits<F>;
  if constexpr (traits.minima == 1) {
    acc = Fma(s.minimum[0], Get<F32>(record + matmul::kSlotScaleSum, offset), acc);
  }
  acc = Fma(scaled[0], s.scale[0], acc);
  if constexpr (traits.scales == 2) acc = Fma(scaled[1], s.scale[1], acc);
  if constexpr (traits.minima == 2) {
    const F32 d = Get<F32>(record + matmul::kSlotScale, offset);
    GPU_UNROLL
    for (int half = 0; half < 2; ++half) {
      const I32 start = Get<I32>(record + matmul::kSlotZero32Low + 4 * half, offset);
      const I32 sum = (matmul::kMagicBits - start) >> 5;
      acc = Fma(s.minimum[half], ToFloat(sum) * d, acc);
    }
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

GPU_INLINE void Store(const ProductParams& p, const ProductParams::Matrix& matrix, I32 row,
                      I32 output, F32 value) {
  const Mask inside =
      (row < static_cast<int32_t>(p.rows)) & (output < static_cast<int32_t>(matrix.out_rows));
  const I32 at =
      SelectInt(inside, row * static_cast<int32_t>(matrix.out_stride) + output, SetInt(0));
  if (p.add != 0) value = Get<F32>(matrix.out, at * 4) + value;
  Put(matrix.out, at, value, inside);
}

// --- Up to kRows rows: limited by the bytes of the weights. ---
// A block takes one panel. Its warps share out the pairs of 32-blocks of a chunk and leave the scaled
// sums in shared memory. While they work on the next chunk, 16 lanes a row add those up in order.
constexpr uint32_t kFewWarps = 8;
template <WeightFormat F>
constexpr uint32_t kChunk = kTraits<F>.scales == 2 ? 16 : 32;  // 32-blocks.

template <WeightFormat F, int kRows>
GPU_INLINE void MultiplyFew(const ProductParams& p) {
  constexpr int kSums = kTraits<F>.scales;
  struct Shared {
    float scaled[2][kChunk<F>][kSums][kRows][16];
  };
  GPU_SHARED(Shared, shared);
  uint32_t panel_index = BlockX();
  const ProductParams::Matrix matrix = MatrixOf(p, &panel_index);
  const unsigned char* const panel = matrix.weights + size_t{panel_index} * p.panel_bytes;
  const uint32_t row_bytes = p.blocks * matmul::kRecordBytes;
  const I32 half = Lane() / 16;
  const I32 output = Lane() % 16;
  PerWarp<F32, kFewWarps> acc;
  ForWarps<kFewWarps>([&](uint32_t warp) { acc[warp] = Zero(); });
  const uint32_t chunks = (p.blocks + kChunk<F> - 1) / kChunk<F>;
  for (uint32_t chunk = 0; chunk <= chunks; ++chunk) {
    ForWarps<kFewWarps>([&](uint32_t warp) {
      const uint32_t begin = chunk * kChunk<F>;
      const uint32_t end = begin + kChunk<F> < p.blocks ? begin + kChunk<F> : p.blocks;
      for (uint32_t b = begin + 2 * warp; b < end; b += 2 * kFewWarps) {
        // The upper half of the lanes has the pair's second 32-block. If there is none, it multiplies the
        // panel's zeros by the first one's activations.
        const PanelBlock block = BlockOf<F>(panel, b);
        const unsigned char* const records = p.records + size_t{b} * matmul::kRecordBytes;
        const I32 next = half * static_cast<int32_t>(b + 1 < end ? matmul::kRecordBytes : 0);
        const I32 line_offset = half * static_cast<int32_t>(kLayout<F>.line_bytes);
        const I32 plane_offset = half * static_cast<int32_t>(kLayout<F>.plane_bytes);
        U32 w[8];
        GPU_UNROLL
        for (int g = 0; g < 8; ++g) {
          w[g] = Codes<F>(block, output, SetInt(g), line_offset, plane_offset);
        }
        GPU_UNROLL
        for (int r = 0; r < kRows; ++r) {
          if (r >= static_cast<int>(p.rows)) break;
          const unsigned char* const record =
              records + size_t{static_cast<uint32_t>(r)} * row_bytes;
          I32 sum[kSums];
          GPU_UNROLL
          for (int i = 0; i < kSums; ++i) sum[i] = StartOf<F>(record, next, i);
          GPU_UNROLL
          for (int g = 0; g < 8; ++g) {
            I32& to = sum[kSums == 2 ? g / 4 : 0];
            to = Dot4(w[g], Get<U32>(record, next + g * 4), to);
          }
          GPU_UNROLL
          for (int i = 0; i < kSums; ++i) {
            Put(&shared.scaled[chunk % 2][b % kChunk<F>][i][r][0],
                half * (kSums * kRows * 16) + output, ScaledSum(sum[i], record, next));
          }
        }
      }
      if (chunk == 0 || warp >= (kRows + 1) / 2) return;
      // The chunk before: lanes are 16 outputs of rows 2 warp and 2 warp + 1.
      const uint32_t first = begin - kChunk<F>;
      const uint32_t count = p.blocks - first < kChunk<F> ? p.blocks - first : kChunk<F>;
      const int32_t last_row = static_cast<int32_t>(p.rows) - 1;
      const I32 wanted = half + static_cast<int32_t>(2 * warp);
      const I32 row = SelectInt(wanted > last_row, SetInt(last_row), wanted);
      const I32 place = SelectInt(wanted < kRows, wanted, SetInt(kRows - 1));
      F32 total = acc[warp];
      for (uint32_t b = 0; b < count; ++b) {
        const Scales scales = ScalesOf<F>(BlockOf<F>(panel, first + b), output);
        F32 scaled[2];
        GPU_UNROLL
        for (int i = 0; i < kSums; ++i) {
          scaled[i] =
              Get<F32>(&shared.scaled[(chunk + 1) % 2][b][i][0][0], (place * 16 + output) * 4);
        }
        total = AddBlock<F>(scales, scaled, p.records + size_t{first + b} * matmul::kRecordBytes,
                            row * static_cast<int32_t>(row_bytes), total);
      }
      acc[warp] = total;
    });
  }
  ForWarps<kFewWarps>([&](uint32_t warp) {
    const I32 row = half + static_cast<int32_t>(2 * warp);
    Store(p, matrix, SelectInt(row < kRows, row, SetInt(0x7FFFFFFF)),
          output + static_cast<int32_t>(panel_index * 16), acc[warp]);
  });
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
        for (int n = 0; n < 2; ++n) scales[i][n] = ScalesOf<F>(block, g + n * 8);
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
            acc[i][j][n] =
                AddBlock<F>(scales[i][n / 2], scaled, records, scales_at[j][n % 2], acc[i][j][n]);
          }
        }
      }
    }
    GPU_UNROLL
    for (uint32_t i = 0; i < kPanels; ++i) {
      // A panel beyond the last one is the last one again, and stored twice it would be added twice.
      const int32_t beyond = first_panel + i < panels ? 0 : last_row + 1;
      GPU_UNROLL
      for (uint32_t j = 0; j < kTiles; ++j) {
        GPU_UNROLL
        for (int n = 0; n < 4; ++n) {
          Store(p, matrix[i], t * 2 + (first_row + static_cast<int32_t>(j) * 8 + n % 2 + beyond),
                g + static_cast<int32_t>(index[i] * 16) + n / 2 * 8, acc[i][j][n]);
        }
      }
    }
  });
}

// --- Weights that are floats: a lane for each output, 16 rows a block. ---
// BlockX counts panels, BlockY groups of 16 rows.
template <WeightFormat F>
GPU_INLINE void MultiplyFloats(const ProductParams& p) {
  constexpr int kBytes = F == WeightFormat::kF32 ? 4 : 2;
  uint32_t panel_index = BlockX();
  const ProductParams::Matrix matrix = MatrixOf(p, &panel_index);
  const unsigned char* const panel = matrix.weights + size_t{panel_index} * p.panel_bytes;
  ForWarps<8>([&](uint32_t warp) {
    const int32_t last_row = static_cast<int32_t>(p.rows) - 1;
    const I32 wanted = Lane() / 16 + static_cast<int32_t>(BlockY() * 16 + warp * 2);
    const I32 row = SelectInt(wanted > last_row, SetInt(last_row), wanted);
    const I32 x_at = row * static_cast<int32_t>(p.blocks * 32 * 4);
    const I32 output = Lane() % 16;
    F32 total = Zero();
    for (uint32_t b = 0; b < p.blocks; ++b) {
      F32 sum = Zero();
      for (uint32_t k = b * 32; k < b * 32 + 32; ++k) {
        const unsigned char* const line = panel + size_t{k} * 16 * kBytes;
        F32 w;
        if constexpr (F == WeightFormat::kF32) {
          w = Get<F32>(line, output * 4);
        } else if constexpr (F == WeightFormat::kF16) {
          w = GetHalf(line, output * 2);
        } else {
          w = AsFloat((GetByte(line, output * 2) | GetByte(line + 1, output * 2) << 8) << 16);
        }
        sum = Fma(w, Get<F32>(p.values + k, x_at), sum);
      }
      total = total + sum;
    }
    Store(p, matrix, wanted, output + static_cast<int32_t>(panel_index * 16), total);
  });
}
