// The kernel of row_signs.h, for both widths of registers. Included inside an anonymous namespace,
// after simd/register*.inl, simd/vec16_*.inl and simd/with_constant.inl.
//
// A packed weight is the byte w + 128. An exclusive or with 0x80 makes it w, and one with 0x7F makes
// it -w - 1. So |a| times the flipped weight is a * w, less |a| if the activation a is negative. That
// shortfall is the same for all outputs, and the integer sums begin with it. A negation would need
// no such start, but -128 has none, and it runs on fewer ports.

using matmul::MatMulArgs;

constexpr matmul::PanelLayout kPanel =
    matmul::kPanelLayouts.of[static_cast<int>(WeightFormat::kQ8_0)];
constexpr uint32_t kBlockBytes =
    kPanel.pair_bytes / 2;  // One 32-block of a panel, with its scales.
constexpr uint32_t kBlockLines = (kBlockBytes + 63) / 64;
constexpr size_t kAheadBytes = kPanel.pair_bytes;  // Half or twice this distance was slower.
constexpr int kTilePanels = 4;                     // With 256 bits, their sums fill 8 registers.

// A 32-block of one row. The arrays have four bytes for each group of four columns.
struct alignas(32) SplitBlock {
  int32_t magnitudes[8];
  int32_t flips[8];  // 0x7F for a negative activation, and otherwise 0x80.
  int32_t start;     // kMagicBits plus the magnitudes of the negative activations.
  float scale;
  float minus_magic;
};

inline void Split(const unsigned char* record, SplitBlock& out) {
  const __m256i zero = _mm256_setzero_si256();
  const __m256i codes = _mm256_load_si256(reinterpret_cast<const __m256i*>(record));
  const __m256i magnitudes = _mm256_abs_epi8(codes);
  const __m256i is_negative = _mm256_cmpgt_epi8(zero, codes);
  _mm256_store_si256(reinterpret_cast<__m256i*>(out.magnitudes), magnitudes);
  _mm256_store_si256(reinterpret_cast<__m256i*>(out.flips),
                     _mm256_xor_si256(is_negative, _mm256_set1_epi8(-128)));

  const __m256i quarters = _mm256_sad_epu8(_mm256_and_si256(magnitudes, is_negative), zero);
  const __m128i halves =
      _mm_add_epi32(_mm256_castsi256_si128(quarters), _mm256_extracti128_si256(quarters, 1));
  const __m128i shortfall = _mm_add_epi32(halves, _mm_unpackhi_epi64(halves, halves));
  out.start = matmul::kMagicBits + _mm_cvtsi128_si32(shortfall);
  __builtin_memcpy(&out.scale, record + matmul::kSlotScale, sizeof(float));
  __builtin_memcpy(&out.minus_magic, record + matmul::kSlotMinusMagic, sizeof(float));
}

// Splits one 32-block of every row into out [rows].
inline void SplitEachRow(const MatMulArgs& args, uint32_t block, SplitBlock* out) {
  const size_t blocks = args.cols / 32;
  for (uint32_t tile = 0; tile < args.split.count; ++tile) {
    const size_t rows = TileRows(args.split, tile);
    const size_t first = TileStart(args.split, tile) * blocks + block * rows;
    const unsigned char* record = args.quantized + first * matmul::kRecordBytes;
    for (size_t r = 0; r < rows; ++r, record += matmul::kRecordBytes) {
      __builtin_prefetch(record + rows * matmul::kRecordBytes);  // The row's next block.
      Split(record, *out++);
    }
  }
}

// One 32-block of a few neighbouring panels, and of all rows.
struct Tile {
  const unsigned char* codes;   // The first panel's.
  const unsigned char* scales;  // Likewise, as f16.
  size_t panel_bytes;
  const SplitBlock* rows;
  uint32_t row_count;
  // The rows share the prefetching of a later block. The first begins `ahead` bytes behind the codes,
  // and each further one `ahead_step` bytes later.
  size_t ahead;
  size_t ahead_step;
  float* acc;  // The first panel's 16 sums of the first row.
  size_t acc_stride;
};

// Adds the products of one row and the block of kPanels panels to acc [kPanels][16]. Between them, it
// prefetches kFetches lines of each panel.
template <int kPanels, int kFetches>
inline __attribute__((always_inline)) void AddRow(const unsigned char* const (&codes)[kPanels],
                                                  const float* scales, const SplitBlock& row,
                                                  size_t ahead, float* acc) {
  constexpr int kParts = kPanels * kLineRegisters;
  const IntRegister ones = KV_MM(set1_epi16)(1);
  const IntRegister start = KV_MM(set1_epi32)(row.start);
  IntRegister sum[kParts];
#pragma GCC unroll 8
  for (int g = 0; g < 8; ++g) {
    const IntRegister flips = KV_MM(set1_epi32)(row.flips[g]);
    const IntRegister magnitudes = KV_MM(set1_epi32)(row.magnitudes[g]);
#pragma GCC unroll 8
    for (int part = 0; part < kParts; ++part) {
      const int panel = part / kLineRegisters, half = part % kLineRegisters;
      // A burst of prefetches would stall the loads behind it, so the panels take turns.
      const int line = g / 3;
      if (half == 0 && line < kFetches && g % 3 == panel % 3) {
        __builtin_prefetch(codes[panel] + ahead + 64 * line);
      }
      const IntRegister weights = Xor(flips, LoadRegister(codes[panel] + 64 * g + 32 * half));
      const IntRegister pairs = KV_MM(maddubs_epi16)(magnitudes, weights);
      sum[part] = KV_MM(add_epi32)(g == 0 ? start : sum[part], KV_MM(madd_epi16)(pairs, ones));
      // Otherwise g++ reorders the additions until the registers run out.
      __asm__ volatile("" : KV_IN_REGISTER(sum[part]));
    }
  }
  const FloatRegister scale = KV_MM(set1_ps)(row.scale);
  const FloatRegister minus_magic = KV_MM(set1_ps)(row.minus_magic);
#pragma GCC unroll 8
  for (int part = 0; part < kParts; ++part) {
    const int at = part * kRegisterLanes;
    const FloatRegister scaled = KV_MM(fmadd_ps)(AsFloats(sum[part]), scale, minus_magic);
    const FloatRegister before = KV_MM(loadu_ps)(acc + at);
    KV_MM(storeu_ps)(acc + at, KV_MM(fmadd_ps)(scaled, KV_MM(loadu_ps)(scales + at), before));
  }
}

template <int kPanels, int kFetches>
__attribute__((noinline)) void AddTile(const Tile& tile) {
  alignas(64) float scales[kPanels * 16];
  const unsigned char* codes[kPanels];
#pragma GCC unroll 4
  for (int p = 0; p < kPanels; ++p) {
    const size_t offset = static_cast<size_t>(p) * tile.panel_bytes;
    codes[p] = tile.codes + offset;
    Store(scales + 16 * p, LoadHalf(reinterpret_cast<const uint16_t*>(tile.scales + offset)));
  }
  const size_t ahead_step = tile.ahead_step, acc_stride = tile.acc_stride;
  size_t ahead = tile.ahead;
  float* acc = tile.acc;
  const SplitBlock* const end = tile.rows + tile.row_count;
  for (const SplitBlock* row = tile.rows; row < end; ++row) {
    // Each panel keeps a pointer of its own. Addresses with an index cost an operation on Intel's
    // processors, and g++ would also copy the weights to the stack before this loop.
#pragma GCC unroll 4
    for (const unsigned char*& own : codes) __asm__ volatile("" : "+r"(own));
    AddRow<kPanels, kFetches>(codes, scales, *row, ahead, acc);
    ahead += ahead_step;
    acc += acc_stride;
  }
}

// Stores acc [rows][panels][16], without the padding of the matrix's last panel.
void StoreSums(const MatMulArgs& args, uint32_t first_panel, uint32_t panels, const float* acc) {
  for (uint32_t r = 0; r < args.rows; ++r) {
    for (uint32_t panel = first_panel; panel < first_panel + panels; ++panel, acc += 16) {
      float* const out = args.out + r * args.out_stride + size_t{panel} * 16;
      const uint32_t left = args.out_rows - panel * 16;
      if (left >= 16) {
        Store(out, args.add ? Add(Load(out), Load(acc)) : Load(acc));
      } else {
        const auto lanes = static_cast<int>(left);
        StoreFirst(out, lanes, args.add ? Add(LoadFirst(out, lanes), Load(acc)) : Load(acc));
      }
    }
  }
}

// Computes up to kMaxSweepPanels panels side by side, one 32-block after the other.
template <int kFetches>
void Sweep(const MatMulArgs& args, uint32_t first_panel, uint32_t panels) {
  alignas(64) float acc[kMaxRows * kMaxSweepPanels * 16];
  SplitBlock rows[kMaxRows];
  Tile tile = {};
  tile.panel_bytes = args.panel_bytes;
  tile.rows = rows;
  tile.row_count = args.rows;
  tile.ahead_step = (kBlockBytes + args.rows - 1) / args.rows;
  tile.acc_stride = size_t{panels} * 16;
  __builtin_memset(acc, 0, args.rows * tile.acc_stride * sizeof(float));
  const matmul::TileSplit tiles = matmul::SplitRows(panels, kTilePanels);
  for (uint32_t block = 0; block < args.cols / 32; ++block) {
    SplitEachRow(args, block, rows);
    // A pair of blocks has the codes of both, and then their scales.
    const size_t half = block % 2;
    const size_t pair = block / 2 * size_t{kPanel.pair_bytes};
    tile.ahead = kAheadBytes + half * (kBlockBytes - kPanel.line_bytes);
    // Behind a panel's end, prefetching goes on in the next sweep, which usually follows.
    if (pair + kAheadBytes >= args.panel_bytes) tile.ahead += (panels - 1) * args.panel_bytes;
    for (uint32_t i = 0; i < tiles.count; ++i) {
      const size_t panel = TileStart(tiles, i);
      const unsigned char* const own =
          args.weights + (first_panel + panel) * args.panel_bytes + pair;
      tile.codes = own + half * kPanel.line_bytes;
      tile.scales = own + kPanel.scale_offset + half * kPanel.scale_bytes;
      tile.acc = acc + panel * 16;
      WithConstant<kTilePanels>(static_cast<int>(TileRows(tiles, i)),
                                [&](auto count) { AddTile<count.value, kFetches>(tile); });
    }
  }
  StoreSums(args, first_panel, panels, acc);
}

// A MatMulFn.
void MatMul(const MatMulArgs& args) {
  // Together, the rows must prefetch all lines of a block.
  static_assert(kMinRows * 3 >= kBlockLines);
  auto sweep = Sweep<3>;
  if (args.rows * 2 >= kBlockLines) sweep = Sweep<2>;
  if (args.rows >= kBlockLines) sweep = Sweep<1>;
  const matmul::TileSplit sweeps =
      matmul::SplitRows(args.panel_end - args.panel_begin, kMaxSweepPanels);
  for (uint32_t i = 0; i < sweeps.count; ++i) {
    sweep(args, args.panel_begin + TileStart(sweeps, i), TileRows(sweeps, i));
  }
}
