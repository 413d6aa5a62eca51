// From a batch's scores to its Weights. Included inside chunk.inl, after Batch.
//
// Each span of 32 tokens has an integer factor, so that small weights keep their precision beside
// large ones elsewhere in the chunk. All floats of a row come from the spans that it sees, in a fixed order.

// The codes of a group add up to this before rounding, which adds at most 8.
constexpr float kMaxCodeSum = 250;
static_assert((kMaxCodeSum + 8) * 127 <= INT16_MAX);
// A row's factors add up to this before they are rounded up.
constexpr int kFactorSum = 32000;
static_assert(int64_t{kFactorSum + 2 * kSpans} * 2 * INT16_MAX <= INT32_MAX);

// One row between the steps of Softmax.
struct alignas(64) SoftmaxRow {
  float span_sums[kSpans][16];  // The weights of a span's two units, added lane by lane.
  float group_sums[2 * kSpans];
  float to_code[2 * kSpans];  // Turns the weights of a group into codes.
  Range seen, spans;
  float scale;  // Turns Batch::scores into real scores.
  float max;    // The largest of the former.
};

// Replaces the elements that the row does not see in its first and last span.
KV_INLINE void Hide(const SoftmaxRow& row, float* by_token, float value) {
  for (int t = row.spans.begin * kR8Span; t < row.seen.begin; ++t) by_token[t] = value;
  for (int t = row.seen.end; t < row.spans.end * kR8Span; ++t) by_token[t] = value;
}

void CapScores(float cap, float* scores, SoftmaxRow& row) {
  const V by = Set1(row.scale / cap);
  for (int t = row.spans.begin * kR8Span; t < row.spans.end * kR8Span; t += 16) {
    Store(scores + t, Tanh(Mul(Load(scores + t), by)));
  }
  row.scale = cap;
}

KV_INLINE float LargestScore(const float* scores, Range spans) {
  V even = Set1(-__builtin_inff()), odd = even;
  for (int span = spans.begin; span < spans.end; ++span) {
    even = Max(even, Load(scores + span * kR8Span));
    odd = Max(odd, Load(scores + span * kR8Span + 16));
  }
  return MaxLanes(Max(even, odd));
}

// Replaces each score by its exponential times its value's scale. Returns the sum of the exponentials.
// They are 2^n * 2^r with |r| <= 1/2. A parabola gives 2^r within 0.2 %, which is finer than the codes.
KV_INLINE float Exponentiate(float* scores, const float* value_scales, SoftmaxRow& row) {
  const float to_log2 = row.scale * 0x1.715476p+0f;
  const V by = Set1(to_log2), max = Set1(row.max);
  const V lowest = Set1(-64 / to_log2);  // Avoids subnormal numbers, which are slow.
  const V shift = Set1(kRoundShift + 127);
  const Range spans = row.spans;
  V sum = Zero();
  for (int64_t span = spans.begin; span < spans.end; ++span) {
    float* const at = scores + span * kR8Span;
    V x[2], shifted[2], e[2];
    // Two units advance side by side, because each is one long chain of dependent operations.
    for (int i = 0; i < 2; ++i) x[i] = Max(lowest, Sub(Load(at + 16 * i), max));
    for (int i = 0; i < 2; ++i) shifted[i] = Fma(x[i], by, shift);
    for (int i = 0; i < 2; ++i) x[i] = Fma(x[i], by, Sub(shift, shifted[i]));
    for (int i = 0; i < 2; ++i)
      e[i] = Fma(Fma(Set1(0.23986f), x[i], Set1(0.70294f)), x[i], Set1(1));
    for (int i = 0; i < 2; ++i) e[i] = Mul(e[i], LowBitsAsExponent(shifted[i]));
    sum = Add(sum, Add(e[0], e[1]));
    for (int i = 0; i < 2; ++i) e[i] = Mul(e[i], Load(value_scales + span * kR8Span + 16 * i));
    for (int i = 0; i < 2; ++i) Store(at + 16 * i, e[i]);
    Store(row.span_sums[span], Add(e[0], e[1]));
  }
  return SumLanes(sum);
}

KV_INLINE void SumGroups(SoftmaxRow& row) {
  using Quad = float __attribute__((vector_size(16), may_alias));
  const auto fold = [&](int span) {
    const Quad* const x = reinterpret_cast<const Quad*>(row.span_sums[span]);
    return (x[0] + x[2]) + (x[1] + x[3]);
  };
  for (int span = 0; span < kSpans; span += 2) {
    const Quad a = fold(span), b = fold(span + 1);
    *reinterpret_cast<Quad*>(row.group_sums + 2 * span) =
        __builtin_shufflevector(a, b, 0, 2, 4, 6) + __builtin_shufflevector(a, b, 1, 3, 5, 7);
  }
}

// A span's factor is proportional to the sum of its heavier group. A NaN among the weights reaches
// their scale, so the codes and factors that it makes do not matter.
KV_INLINE void ChooseFactors(SoftmaxRow& row, Weights& weights) {
  const V groups = Load(row.group_sums);
  const V heavier = Max(groups, SwapPairs(groups));
  const float total = SumLanes(heavier);  // Counts each span twice.
  const float to_factor = 2 * kFactorSum / total;
  weights.scale = total * (1 / (2 * kFactorSum * kMaxCodeSum));
  const V shifted = Fma(heavier, Set1(to_factor), Set1(kRoundShift + 1));  // Never rounds down.
  Store(row.to_code, Div(Set1(to_factor * kMaxCodeSum), Sub(shifted, Set1(kRoundShift))));
  float factors[2 * kSpans];
  Store(factors, shifted);
  for (int i = 0; i < 2 * kSpans; ++i)
    weights.factor[i] = static_cast<int16_t>(ReadInt(factors + i));
}

// Each step runs for all rows before the next, so that the rows hide each other's latency.
__attribute__((noinline)) void Softmax(const R8Job& job, Batch& batch) {
  SoftmaxRow rows[kBatchRows];
  for (int r = 0; r < batch.rows; ++r) {
    SoftmaxRow& row = rows[r];
    row.seen = job.seen[batch.first + r];
    row.spans = SpansOf(row.seen);
    row.scale = job.scale * job.queries[batch.first + r].scale;
    if (job.cap > 0) CapScores(job.cap, batch.scores[r], row);
    Hide(row, batch.scores[r], -__builtin_inff());
    row.max = LargestScore(batch.scores[r], row.spans);
    job.max[batch.first + r] = row.seen.end == 0 ? row.max : row.max * row.scale;
  }
  alignas(64) float value_scales[kTokens], seen_scales[kTokens];
  for (int unit = 2 * batch.spans.begin; unit < 2 * batch.spans.end; ++unit) {
    Store(value_scales + unit * 16, ScalesOf(batch.v[unit], job.head_dim));
  }
  for (int r = 0; r < batch.rows; ++r) {
    SoftmaxRow& row = rows[r];
    const bool partial = row.seen.end - row.seen.begin < kTokens;
    if (partial) {
      batch.weights[r] = {};
      for (float* sums : row.span_sums) Store(sums, Zero());
      __builtin_memcpy(seen_scales, value_scales, sizeof seen_scales);
      Hide(row, seen_scales, 0);
    }
    job.sum[batch.first + r] =
        Exponentiate(batch.scores[r], partial ? seen_scales : value_scales, row);
  }
  for (int r = 0; r < batch.rows; ++r) SumGroups(rows[r]);
  for (int r = 0; r < batch.rows; ++r) ChooseFactors(rows[r], batch.weights[r]);
  for (int r = 0; r < batch.rows; ++r) {
    const Range spans = rows[r].spans;
    for (int64_t span = spans.begin; span < spans.end; ++span) {
      const float* const at = batch.scores[r] + span * kR8Span;
      const V by = Set1(rows[r].to_code[2 * span]);
      StoreCodes(Mul(Load(at), by), Mul(Load(at + 16), by), batch.weights[r], span);
    }
  }
}
