// DistanceBias, added to the scores of each row's own units. Included inside attention.inl, after Work.

template <int kCount>
void BiasUnits(Work& work, int row, int token) {
  const AttentionJob& job = work.job;
  float* const p = PRow(work, row) + token;
  V sum[kCount];
#pragma GCC unroll 4
  for (int u = 0; u < kCount; ++u) sum[u] = Load(p + u * 16);
  ptrdiff_t at = job.profile_place[row] + token;
  for (int j = 0; j < job.profile_count; ++j, at += job.profile_stride) {
    const V factor = Set1(job.factors[row][j]);
#pragma GCC unroll 4
    for (int u = 0; u < kCount; ++u) sum[u] = Fma(factor, Load(job.profiles + at + u * 16), sum[u]);
  }
#pragma GCC unroll 4
  for (int u = 0; u < kCount; ++u) Store(p + u * 16, sum[u]);
}

void BiasScores(Work& work) {
  const AttentionJob& job = work.job;
  if (job.profiles == nullptr) return;
  for (int row = 0; row < job.rows; ++row) {
    int t = Larger(job.begin[row], 16 - job.profile_place[row]) / 16 * 16;
    for (; t + 48 < job.end[row]; t += 64) BiasUnits<4>(work, row, t);
    for (; t < job.end[row]; t += 16) BiasUnits<1>(work, row, t);
  }
}
