// Products with F32, F16 and BF16 weights, the same source for every instruction set. Included by
// matmul.inl, which states the order of the sums.
//
// A tile takes one panel and converts it in registers. Converting it once for all tiles was slower:
// the floats are twice as large, and the conversion runs beside the multiplications. A tile has at
// most 8 rows, because rows that are a multiple of 4 KiB apart share 8 lines of the first-level cache.
static_assert(kFloatRows <= 8);

#include "kernels/simd/add_product.inl"

template <WeightFormat F>
inline V LoadColumn(const unsigned char* column) {
  if constexpr (F == WeightFormat::kF32) return Load(reinterpret_cast<const float*>(column));
  const uint16_t* const halves = reinterpret_cast<const uint16_t*>(column);
  return F == WeightFormat::kF16 ? LoadHalf(halves) : LoadBfloat(halves);
}

// acc [R][16] = a panel times x [R][cols]. `far` is for PrefetchWeights.
// With kInStreams, R panels that lie `far` apart times one row instead.
template <WeightFormat F, int R, bool kInStreams = false>
__attribute__((noinline)) void TileFloat(const unsigned char* panel, const float* x, size_t cols,
                                         size_t far, float* acc) {
  constexpr size_t kColumnBytes = 16 * kTraits<F>.block_bytes;
  const float* row[R];
#pragma GCC unroll 8
  for (int r = 0; r < R; ++r) {
    Store(acc + 16 * r, Zero());
    row[r] = kInStreams ? x : x + r * cols;
    __asm__("" : "+r"(row[r]));  // Otherwise g++ computes each address from the row before it.
  }
  for (size_t k = 0; k < cols;) {
    V sum[R];
#pragma GCC unroll 8
    for (int r = 0; r < R; ++r) sum[r] = Zero();
    do {
#pragma GCC unroll 4
      for (size_t i = 0; i < 4; ++i, ++k, panel += kColumnBytes) {
        const bool begins_line = i * kColumnBytes % 64 == 0;
        if constexpr (kInStreams) {
#pragma GCC unroll 8
          for (int r = 0; r < R; ++r) {
            if (begins_line) __builtin_prefetch(panel + r * far + kStreamAheadBytes, 0, 3);
            AddProduct(sum[r], LoadColumn<F>(panel + r * far), Set1(x[k]));
          }
          continue;
        }
        if (begins_line) PrefetchWeights(panel, far);
        const V weights = LoadColumn<F>(panel);
#pragma GCC unroll 8
        for (int r = 0; r < R; ++r) AddProduct(sum[r], weights, Set1(row[r][k]));
      }
      __asm__("" : "+r"(k));  // One index for all rows, instead of a pointer for each.
    } while (k % 32 != 0);
#pragma GCC unroll 8
    for (int r = 0; r < R; ++r) Store(acc + 16 * r, Add(Load(acc + 16 * r), sum[r]));
  }
  for (int r = 0; F == WeightFormat::kBF16 && r < R; ++r, acc += 16) {
    float lanes[16];
    Store(lanes, Load(acc));
#pragma GCC unroll 16
    for (int o = 0; o < 16; ++o) acc[o] = lanes[BfloatLane(o)];
  }
}

template <WeightFormat F>
void MatMulFloat(const MatMulArgs& args) {
  alignas(64) float acc[(kFloatRows + kStreams) * 16];
  const uint32_t first_row = TileStart(args.split, args.tile_begin);
  const TileSplit split = SplitRows(TileStart(args.split, args.tile_end) - first_row, kFloatRows);
  const uint32_t run = args.rows == 1 ? (args.panel_end - args.panel_begin) / kStreams : 0;
  for (uint32_t panel = args.panel_begin; panel < args.panel_begin + run; ++panel) {
    TileFloat<F, kStreams, true>(args.weights + panel * args.panel_bytes, args.values, args.cols,
                                 run * args.panel_bytes, acc);
    for (uint32_t s = 0; s < kStreams; ++s) StorePanel(args, 0, 1, panel + s * run, acc + 16 * s);
  }
  for (uint32_t panel = args.panel_begin + kStreams * run; panel < args.panel_end; ++panel) {
    const unsigned char* weights = args.weights + panel * args.panel_bytes;
    for (uint32_t tile = 0; tile < split.count; ++tile) {
      const uint32_t row = first_row + TileStart(split, tile);
      const uint32_t rows = TileRows(split, tile);
      const float* const x = args.values + size_t{row} * args.cols;
      WithConstant<kFloatRows>(static_cast<int>(rows), [&](auto tile_rows) {
        TileFloat<F, tile_rows.value>(weights, x, args.cols, tile == 0 ? kFarBytes : 0, acc);
      });
      StorePanel(args, row, rows, panel, acc);
    }
  }
}
