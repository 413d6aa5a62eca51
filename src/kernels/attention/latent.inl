// Weighted sums of values that are the first channels of f16 keys. Included inside attention.inl.
//
// K units hold the tokens of a channel together, and the sums need the channels of a token. So each
// panel is transposed as it is filled, which all the rows that share the KV head pay for once.

using Halves8 = uint16_t __attribute__((vector_size(16)));

// Transposes 8 rows of 8 halves. Three rounds of interleaving rows i and i + 4 do that.
inline void TransposeHalves(const uint16_t* from, int from_stride, uint16_t* to, int to_stride) {
  Halves8 rows[4][8];  // By round.
#pragma GCC unroll 8
  for (int i = 0; i < 8; ++i)
    __builtin_memcpy(&rows[0][i], from + i * from_stride, sizeof(Halves8));
#pragma GCC unroll 3
  for (int round = 0; round < 3; ++round) {
#pragma GCC unroll 4
    for (int i = 0; i < 4; ++i) {
      const Halves8 a = rows[round][i];
      const Halves8 b = rows[round][i + 4];
      rows[round + 1][2 * i] = __builtin_shufflevector(a, b, 0, 8, 1, 9, 2, 10, 3, 11);
      rows[round + 1][2 * i + 1] = __builtin_shufflevector(a, b, 4, 12, 5, 13, 6, 14, 7, 15);
    }
  }
#pragma GCC unroll 8
  for (int i = 0; i < 8; ++i) __builtin_memcpy(to + i * to_stride, &rows[3][i], sizeof(Halves8));
}

// Channels [col, col + cols) of a K unit become 16 rows of a panel. The same channels of `fetch` are
// prefetched.
void FillFromKeys(const uint16_t* unit, const uint16_t* fetch, int col, int cols, float* panel) {
  alignas(64) uint16_t halves[16 * kPanelCols];
  for (int c = 0; c < cols; c += 8) {
    const int at = (col + c) * 16;
    for (int i = 0; i < 8 * 16; i += 32) __builtin_prefetch(fetch + at + i, 0, 2);
    TransposeHalves(unit + at, 16, halves + c, kPanelCols);
    TransposeHalves(unit + at + 8, 16, halves + 8 * kPanelCols + c, kPanelCols);
  }
  for (int token = 0; token < 16; ++token) {
    for (int at = token * kPanelCols; at < token * kPanelCols + cols; at += 16) {
      Store(panel + at, LoadHalf(halves + at));
    }
  }
}

// Adds the panel, which has tokens [t, stop) and channels [col, col + cols), to the planned rows. As
// in WeightedValues, each row meets only the tokens that it sees, in ascending order.
void AddPanelOfKeys(Work& work, int t, int stop, int col, int cols) {
  const AttentionJob& job = work.job;
  const auto add = [&](int first_row, int rows, int begin, int end) {
    if (Larger(begin, t) >= Smaller(end, stop)) return;
    Tiles(
        cols / 16, rows, work.p_row + first_row,
        [&](int j) {
          return Panel{work.panel + j * 16, t};
        },
        Larger(begin, t), Smaller(end, stop), job.o + first_row * job.latent_dim + col,
        job.latent_dim, false);
  };
  for (int b = 0; b < work.blocks; ++b) {
    const RowBlock& block = work.block[b];
    for (int r = block.first; r < block.first + block.rows; ++r) {
      add(r, 1, job.begin[r], Smaller(job.end[r], block.common_begin));
    }
    add(block.first, block.rows, block.common_begin, block.common_end);
    for (int r = block.first; r < block.first + block.rows; ++r) {
      add(r, 1, block.common_end, job.end[r]);
    }
  }
}

void ValuesFromKeys(Work& work) {
  const AttentionJob& job = work.job;
  constexpr int kPanelUnits = kPanelDepth / 16;
  for (int i = 0; i < job.rows * job.latent_dim; i += 16) Store(job.o + i, Zero());
  for (int i = 0; i < job.segments; ++i) {
    const AttentionJob::Segment& segment = job.segment[i];
    PlanRows(work, segment);
    const int end = segment.first_unit + segment.units;
    for (int col = 0; col < job.latent_dim; col += kPanelCols) {
      const int cols = Smaller(kPanelCols, job.latent_dim - col);
      for (int first = segment.first_unit; first < end; first += kPanelUnits) {
        const int last = Smaller(first + kPanelUnits, end);
        for (int unit = first; unit < last; ++unit) {
          FillFromKeys(segment.k[unit - segment.first_unit], FetchBeside(job, segment, unit), col,
                       cols, work.panel + (unit - first) * 16 * kPanelCols);
        }
        AddPanelOfKeys(work, first * 16, last * 16, col, cols);
      }
    }
  }
}
