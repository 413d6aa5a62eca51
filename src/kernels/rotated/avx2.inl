// The Tile of product.inl without VNNI, for both widths of registers. avx2.cc and avx512bw.cc include
// this inside their anonymous namespace, after simd/register*.inl, AddLine and ToFloats.

template <int R, int P>
struct Tile {
  IntRegister sums[R * P][kLineRegisters];

  KV_INLINE explicit Tile(const Record* /*records*/) {
    KV_UNROLL for (auto& sum : sums) {
      KV_UNROLL for (IntRegister& part : sum) part = IntRegister{};
    }
  }

  // Adds a block of N panels from `first` on. Meanwhile it prefetches in all P panels.
  template <int N>
  KV_INLINE void AddPanels(Cursor& cursor, const Record* records, int first) {
    IntRegister lanes[R * N][kLineRegisters];
    KV_UNROLL for (int i = 0; i < R * N; ++i) {
      const IntRegister start = KV_MM(set1_epi32)(FourBytes(records[i / N].lane_starts));
      KV_UNROLL for (IntRegister& part : lanes[i]) part = start;
    }
    KV_UNROLL for (uint32_t k = 0; k < kBlockCols; k += kDepth) {
      KV_UNROLL for (int p = 0; p < N; ++p) {
        IntRegister line[kLineRegisters];
        KV_UNROLL for (int part = 0; part < kLineRegisters; ++part) {
          line[part] = LoadRegister(cursor.line(first + p) + part * sizeof(IntRegister));
        }
        KV_UNROLL for (int r = 0; r < R; ++r) AddLine(lanes[r * N + p], line, records[r].codes + k);
      }
      if (k / kDepth % (P / N) == 0) cursor.Prefetch<P>();
      cursor.codes += 64;
    }
    KV_UNROLL for (int j = 0; j < kLineRegisters * R * N; ++j) {
      const int i = j / kLineRegisters, part = j % kLineRegisters;
      IntRegister& sum = sums[i / N * P + first + i % N][part];
      sum = KV_MM(add_epi32)(sum, KV_MM(madd_epi16)(lanes[i][part], KV_MM(set1_epi16)(1)));
    }
  }

  KV_INLINE void AddBlock(Cursor& cursor, const Record* records) {
    constexpr int kAtOnce = R * P <= kTileRows * kTilePanels ? P : P / kTurns;
    const unsigned char* const block = cursor.codes;
#pragma GCC unroll 1
    for (int first = 0; first < P; first += kAtOnce) {
      cursor.codes = block;
      AddPanels<kAtOnce>(cursor, records, first);
    }
  }

  KV_INLINE V Sum(int r, int p) const { return ToFloats(sums[r * P + p]); }
};
