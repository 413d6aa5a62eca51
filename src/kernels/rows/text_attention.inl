// AttendInText. Included inside row_ops.inl.
//
// Each lane is one query. So keys and values are read as the products have left them, and the softmax
// needs no sums across lanes. Source: Milakov and Gimelshein 2018 (online softmax), arXiv:1805.02867.

// Chunks lie at fixed positions, which fixes the order of all sums. Each fits the first-level cache.
constexpr size_t kTextChunk = 64;
constexpr size_t kTextSums = alignof(V) == 64 ? 8 : 4;  // At least eight registers.

// out[j] = start(j) + the sum over i < depth of in[i] * factors[j * j_step + i * i_step].
template <size_t kSums = kTextSums, typename Start>
inline void MixVectors(const V* in, size_t depth, const float* factors, size_t j_step,
                       size_t i_step, Start start, V* out, size_t count, size_t j = 0) {
  for (; j + kSums <= count; j += kSums) {
    V sums[kSums];
    for (size_t s = 0; s < kSums; ++s) sums[s] = start(j + s);
    const float* at = factors + j * j_step;
    for (size_t i = 0; i < depth; ++i, at += i_step) {
      for (size_t s = 0; s < kSums; ++s) sums[s] = Fma(in[i], Set1(at[s * j_step]), sums[s]);
    }
    for (size_t s = 0; s < kSums; ++s) out[j + s] = sums[s];
  }
  if constexpr (kSums > 1)
    MixVectors<kSums / 2>(in, depth, factors, j_step, i_step, start, out, count, j);
}

inline V SoftmaxWeight(V score, V max) {
  V power[] = {Mul(Sub(score, max), Set1(0x1.715476p+0f))};
  PowersOfTwo(power);
  return power[0];
}

void AttendTextTile(const TextTile& tile) {
  const size_t dim = tile.dim;
  alignas(64) float lanes[kMaxTextHeadDim][kLanes];
  V q[kMaxTextHeadDim], out[kMaxTextHeadDim], scores[kTextChunk];
  for (size_t c = 0; c < dim; ++c) Store(lanes[c], out[c] = Zero());
  for (size_t r = 0; r < tile.count; ++r) {
    for (size_t c = 0; c < dim; ++c) lanes[c][r] = tile.q[r * dim + c];
  }
  const V scale = Set1(1 / __builtin_sqrtf(static_cast<float>(dim)));
  for (size_t c = 0; c < dim; ++c) q[c] = Mul(Load(lanes[c]), scale);

  // The maximum starts finite, so that a chunk outside a query's window adds zeros and not NaN.
  V max = Set1(-1e30f), sum = Zero();
  for (size_t key = tile.key_begin, count = 0; key < tile.key_end; key += count) {
    count = kTextChunk - key % kTextChunk;
    if (count > tile.key_end - key) count = tile.key_end - key;
    const auto bias = [&](size_t j) {
      return tile.bias ? Load(tile.bias - (key + j - tile.key_begin)) : Zero();
    };
    MixVectors(q, dim, tile.k + key * dim, dim, 1, bias, scores, count);
    const V old_max = max;
    for (size_t j = 0; j < count; ++j) max = Max(scores[j], max);
    const V decay = SoftmaxWeight(old_max, max);
    sum = Mul(sum, decay);
    for (size_t j = 0; j < count; ++j) sum = Add(sum, scores[j] = SoftmaxWeight(scores[j], max));
    const auto decayed = [&](size_t c) { return Mul(out[c], decay); };
    MixVectors(scores, count, tile.v + key * dim, 1, dim, decayed, out, dim);
  }
  for (size_t c = 0; c < dim; ++c) Store(lanes[c], Mul(out[c], Div(Set1(1.0f), sum)));
  for (size_t r = 0; r < tile.count; ++r) {
    for (size_t c = 0; c < dim; ++c) tile.out[r * tile.out_stride + c] = lanes[c][r];
  }
}
