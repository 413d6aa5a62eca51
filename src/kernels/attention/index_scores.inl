// ScoreGroups of sparse.h. Included inside attention.inl.

// The lanes of one query's products with four keys, [4][16].
inline void IndexProducts(const float* query, int dim, const uint16_t* const* keys, float* lanes) {
  V sums[4] = {Zero(), Zero(), Zero(), Zero()};
  for (int c = 0; c < dim; c += 16) {
    const V q = Load(query + c);
#pragma GCC unroll 4
    for (int i = 0; i < 4; ++i) sums[i] = Fma(q, LoadHalf(keys[i] + c), sums[i]);
  }
#pragma GCC unroll 4
  for (int i = 0; i < 4; ++i) Store(lanes + i * 16, sums[i]);
}

void IndexScores(const float* queries, int heads, int dim, const std::byte* const* keys, int count,
                 float* scores) {
  for (int first = 0; first < count; first += 16) {
    const uint16_t* own[16];
    for (int i = 0; i < 16; ++i) {
      own[i] = reinterpret_cast<const uint16_t*>(keys[Smaller(first + i, count - 1)]);
      // A block's few keys are too short for the processor's prefetcher.
      const std::byte* const later = keys[Smaller(first + 16 + i, count - 1)];
      for (int at = 0; at < dim * 2; at += 64) __builtin_prefetch(later + at, 0, 2);
    }
    V total = Zero();
    for (int head = 0; head < heads; ++head) {
      alignas(64) float lanes[16 * 16];
      for (int i = 0; i < 16; i += 4)
        IndexProducts(queries + head * dim, dim, own + i, lanes + i * 16);
      const V products = SumLanes16(lanes);
      total = Add(total, Select(Less(Zero(), products), products, Zero()));
    }
    StoreFirst(scores + first, Smaller(16, count - first), total);
  }
}
