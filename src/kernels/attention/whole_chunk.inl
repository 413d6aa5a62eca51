// Scores and weighted values of a chunk of f16 that all rows see whole, which is nearly every chunk of a
// long text. Included inside attention.inl, whose order of sums it keeps.
//
// It goes through the units four at a time, and converts them in registers for each tile. Meanwhile it
// prefetches the next four side by side, evenly over all tiles. So the memory and the multipliers
// work at the same time, also for the 4 to 16 rows of one answer.

#include "kernels/simd/add_product.inl"

constexpr int kUnitsAtOnce = 4;
constexpr int kStepsAtOnce =
    8;  // One column uses up a line of each of the four units in so many steps.

struct UnitsAhead {
  const char* unit[kUnitsAtOnce];
  size_t at;
  size_t step;  // A line, divided among the blocks of rows.
};

// `own` replaces units that are unknown.
inline UnitsAhead AheadOf(const uint16_t* const* units, const uint16_t* own, int blocks) {
  UnitsAhead ahead = {{}, 0, static_cast<size_t>((64 + blocks - 1) / blocks)};
  for (int i = 0; i < kUnitsAtOnce; ++i) {
    ahead.unit[i] = reinterpret_cast<const char*>(units[i] != nullptr ? units[i] : own);
  }
  return ahead;
}

// C = A * B if fresh, else C += A * B, over depth [begin, end), both multiples of 16. `column_at(k, j)` is column
// vector j at a depth k that is a multiple of 16; the 15 after it follow `b_stride` apart.
template <int kRows, int kCols, typename ColumnAt>
__attribute__((noinline)) void WholeTile(const float* const* a, ColumnAt column_at, size_t b_stride,
                                         int begin, int end, float* c, int c_stride, bool fresh,
                                         UnitsAhead& ahead) {
  V sum[kRows][kCols];
  const float* row[kRows];
#pragma GCC unroll 8
  for (int i = 0; i < kRows * kCols; ++i) {
    row[i / kCols] = a[i / kCols];
    sum[i / kCols][i % kCols] = fresh ? Zero() : Load(c + i / kCols * c_stride + i % kCols * 16);
  }
  size_t at = ahead.at;
  for (size_t k = static_cast<size_t>(begin); k < static_cast<size_t>(end);) {
    const uint16_t* from[kCols];
#pragma GCC unroll 4
    for (int j = 0; j < kCols; ++j) from[j] = column_at(k, j);
    do {
#pragma GCC unroll 32
      for (int n = 0; n < kStepsAtOnce * kCols; ++n) {
        const int i = n / kCols, j = n % kCols;
        if (n % 2 == 0) __builtin_prefetch(ahead.unit[n / 2 % kUnitsAtOnce] + at, 0, 2);
        if (n % kStepsAtOnce == kStepsAtOnce - 1) at += ahead.step;
        const V column = LoadHalf(from[j]);
        from[j] += b_stride;
#pragma GCC unroll 8
        for (int r = 0; r < kRows; ++r)
          AddProduct(sum[r][j], column, Set1(row[r][k + static_cast<size_t>(i)]));
      }
      k += kStepsAtOnce;
      __asm__("" : "+r"(k));  // One index for all rows, instead of a pointer for each.
    } while (k % 16 != 0);
  }
  ahead.at = at;
#pragma GCC unroll 8
  for (int i = 0; i < kRows * kCols; ++i)
    Store(c + i / kCols * c_stride + i % kCols * 16, sum[i / kCols][i % kCols]);
}

// Calls body(rows, columns) with constants. A tile needs four chains of V to hide their latency.
template <typename Body>
inline void WithTileShape(int rows, Body body) {
  WithConstant<kTileRows>(rows, [&](auto tile_rows) {
    body(tile_rows, Constant < tile_rows.value <= 2 ? 4 / tile_rows.value : 1 > {});
  });
}

bool IsWholeChunk(const Work& work) {
  const AttentionJob& job = work.job;
  // For AVX2 and NEON. AVX-512 has wider tiles, and the portable code stays the judge of this one.
  bool whole = kTileCols == 1 && kTileRows >= 4 && work.one_segment && job.k_type == KvType::kF16 &&
               job.v_type == KvType::kF16 && job.latent_dim == 0 && job.head_dim % 64 == 0;
  for (int r = 0; r < job.rows; ++r)
    whole = whole && job.end[r] - job.begin[r] == AttentionJob::kTokens;
  return whole;
}

void ScoresOfWholeChunk(Work& work) {
  const AttentionJob& job = work.job;
  const AttentionJob::Segment& segment = job.segment[0];
  PlanRows(work, segment);
  for (int first = 0; first < AttentionJob::kUnits; first += kUnitsAtOnce) {
    const int next = first + kUnitsAtOnce;
    UnitsAhead ahead =
        AheadOf(next < AttentionJob::kUnits ? segment.k + next : segment.v, nullptr, work.blocks);
    for (int b = 0; b < work.blocks; ++b) {
      const int row = work.block[b].first;
      WithTileShape(work.block[b].rows, [&](auto rows, auto cols) {
        for (int unit = first; unit < next; unit += cols.value) {
          const auto column_at = [units = segment.k + unit](size_t k, int j) {
            return units[j] + k * 16;
          };
          WholeTile<rows.value, cols.value>(job.q + row, column_at, 16, 0, job.head_dim,
                                            PRow(work, row) + unit * 16, AttentionJob::kTokens,
                                            true, ahead);
        }
      });
    }
  }
}

void ValuesOfWholeChunk(Work& work) {
  const AttentionJob& job = work.job;
  const AttentionJob::Segment& segment = job.segment[0];
  for (int first = 0; first < AttentionJob::kUnits; first += kUnitsAtOnce) {
    const int next = first + kUnitsAtOnce;
    UnitsAhead ahead = AheadOf(next < AttentionJob::kUnits ? segment.v + next : job.after,
                               segment.v[first], work.blocks);
    for (int first_col = 0; first_col < job.head_dim; first_col += 64) {
      for (int b = 0; b < work.blocks; ++b) {
        const int row = work.block[b].first;
        WithTileShape(work.block[b].rows, [&](auto rows, auto cols) {
          for (int col = first_col; col < first_col + 64; col += 16 * cols.value) {
            const auto column_at = [units = segment.v, col](size_t k, int j) {
              return units[k / 16] + col + 16 * j;
            };
            WholeTile<rows.value, cols.value>(
                work.p_row + row, column_at, static_cast<size_t>(job.head_dim), first * 16,
                next * 16, job.o + row * job.head_dim + col, job.head_dim, first == 0, ahead);
          }
        });
      }
    }
  }
}
