// The recurrent kernels over V, the same source for every instruction set. Included inside an
// anonymous namespace, after vec16_math.inl; ends with the table's initialiser.

#include "kernels/simd/vec16_layers.inl"

constexpr size_t kLanes = 16;

// Calls op(offset, lanes) for each vector of a row; the last may have fewer than 16 lanes.
template <typename Op>
inline void ForEachVector(size_t count, Op op) {
  for (size_t i = 0; i < count; i += kLanes) {
    op(i, static_cast<int>(count - i < kLanes ? count - i : kLanes));
  }
}

void ConvolveRow(const float* const* inputs, size_t taps, const float* weights, const float* bias,
                 bool silu, float* out, size_t count) {
  for (size_t c = 0; c < count; c += kLanes) {
    V sum = bias == nullptr ? Zero() : Load(bias + c);
    for (size_t t = 0; t < taps; ++t) {
      if (inputs[t] != nullptr) sum = Fma(Load(weights + t * count + c), Load(inputs[t] + c), sum);
    }
    Store(out + c, silu ? Silu(sum) : sum);
  }
}

void MultiplyRow(float* x, const float* y, size_t count) {
  ForEachVector(count, [&](size_t i, int n) {
    StoreFirst(x + i, n, Mul(LoadFirst(x + i, n), LoadFirst(y + i, n)));
  });
}

void ScaleRowToLength(float* x, float length, float eps, size_t count) {
  V sum = Zero();
  for (size_t i = 0; i < count; i += kLanes) sum = Fma(Load(x + i), Load(x + i), sum);
  const V factor = Set1(length / __builtin_sqrtf(SumLanes(sum) + eps));
  for (size_t i = 0; i < count; i += kLanes) Store(x + i, Mul(Load(x + i), factor));
}

void DecaysOfHeads(float* steps, const float* bias, const float* rates, float* decays,
                   size_t count) {
  ForEachVector(count, [&](size_t i, int n) {
    const V step = Softplus(Add(LoadFirst(steps + i, n), LoadFirst(bias + i, n)));
    StoreFirst(steps + i, n, step);
    StoreFirst(decays + i, n, DecayOf(LoadFirst(rates + i, n), step));
  });
}

void StrengthsOfHeads(float* x, size_t count) {
  ForEachVector(count,
                [&](size_t i, int n) { StoreFirst(x + i, n, Logistic(LoadFirst(x + i, n))); });
}

// Prefetches `count` floats from base + offset on, which may lie beyond the array.
inline void FetchAhead(const float* base, size_t offset, size_t count) {
  for (size_t i = offset; i < offset + count; i += kLanes) {
    __builtin_prefetch(
        reinterpret_cast<const void*>(reinterpret_cast<uintptr_t>(base) + i * sizeof(float)), 0, 2);
  }
}

// Eight registers of cells go through all tokens at once: enough to hide the latency of Updated.
template <size_t kVectors>
void Replay(const float* from, StripUpdates updates, uint32_t tokens, StateStrip strip) {
  constexpr size_t kRows = 8 / kRegistersOfV / kVectors;
  constexpr size_t kCount = kRows * kVectors;
  // The state comes from main memory. The first-level cache cannot keep enough lines under way.
  constexpr size_t kFetchAheadCells = 2048;
  for (size_t row = 0; row < strip.rows; row += kRows) {
    const size_t first = row * kVectors * kLanes;
    V x[kCount];
    for (size_t i = 0; i < kCount; ++i) {
      x[i] = Zero();
      if (from == nullptr) continue;
      x[i] = Load(from + first + i * kLanes);
      FetchAhead(from, first + i * kLanes + kFetchAheadCells, kLanes);
    }
    for (size_t t = 0; t < tokens; ++t) {
      const size_t at = t * updates.stride;
      const V decay = Set1(updates.decay[at]);
      for (size_t i = 0; i < kCount; ++i) {
        x[i] = Updated(x[i], decay, Set1(updates.key[at + row + i / kVectors]),
                       Load(updates.update + at + i % kVectors * kLanes));
      }
    }
    for (size_t i = 0; i < kCount; ++i) Store(strip.cells + first + i * kLanes, x[i]);
  }
}

void ReplayAny(const float* from, StripUpdates updates, uint32_t tokens, StateStrip strip) {
  (strip.cols == kLanes ? Replay<1> : Replay<2>)(from, updates, tokens, strip);
}

// The delta rule needs `recalled` = key S before it can change S. The pass of each token computes
// that for the next one, so that a token costs one pass over the strip.
template <size_t kVectors, bool kDelta>
void Advance(StateStrip strip, StripUpdates updates, StripInputs inputs, uint32_t tokens,
             float* out, size_t out_stride) {
  constexpr size_t kFetchTokens = 3;
  V recalled[kVectors];
  for (V& sum : recalled) sum = Zero();
  for (size_t row = 0; kDelta && row < strip.rows; ++row) {
    for (size_t v = 0; v < kVectors; ++v) {
      const V cells = Load(strip.cells + (row * kVectors + v) * kLanes);
      recalled[v] = Fma(cells, Set1(updates.key[row]), recalled[v]);
    }
  }
  for (size_t t = 0; t < tokens; ++t) {
    const float* const key = updates.key + t * updates.stride;
    const float* const next_key = t + 1 < tokens ? key + updates.stride : key;
    const float* const query = inputs.query + t * inputs.stride;
    const V decay = Set1(updates.decay[t * updates.stride]);
    if (tokens > kFetchTokens) {
      // The rows of a prompt lie far apart, and are too many for the nearer caches.
      FetchAhead(key, kFetchTokens * updates.stride, strip.rows);
      FetchAhead(query, kFetchTokens * inputs.stride, strip.rows);
      FetchAhead(inputs.value, (t + kFetchTokens) * inputs.stride, kVectors * kLanes);
      FetchAhead(updates.update, (t + kFetchTokens) * updates.stride, kVectors * kLanes);
      FetchAhead(out, (t + kFetchTokens) * out_stride, kVectors * kLanes);
      FetchAhead(updates.decay, (t + kFetchTokens) * updates.stride, 1);
      FetchAhead(inputs.strength, (t + kFetchTokens) * inputs.stride, 1);
    }
    V update[kVectors], result[kVectors];
    for (size_t v = 0; v < kVectors; ++v) {
      V value = Load(inputs.value + t * inputs.stride + v * kLanes);
      if constexpr (kDelta) value = Sub(value, Mul(decay, recalled[v]));
      update[v] = Mul(value, Set1(inputs.strength[t * inputs.stride]));
      Store(updates.update + t * updates.stride + v * kLanes, update[v]);
      recalled[v] = result[v] = Zero();
    }
#pragma GCC unroll 4
    for (size_t row = 0; row < strip.rows; ++row) {
      const V row_key = Set1(key[row]);
      const V row_query = Set1(query[row]);
      const V row_next_key = Set1(next_key[row]);
      for (size_t v = 0; v < kVectors; ++v) {
        float* const at = strip.cells + (row * kVectors + v) * kLanes;
        const V cells = Updated(Load(at), decay, row_key, update[v]);
        Store(at, cells);
        result[v] = Fma(cells, row_query, result[v]);
        if constexpr (kDelta) recalled[v] = Fma(cells, row_next_key, recalled[v]);
      }
    }
    for (size_t v = 0; v < kVectors; ++v) Store(out + t * out_stride + v * kLanes, result[v]);
  }
}

void AdvanceAny(UpdateRule rule, StateStrip strip, StripUpdates updates, StripInputs inputs,
                uint32_t tokens, float* out, size_t out_stride) {
  const bool delta = rule == UpdateRule::kDelta;
  const auto narrow = delta ? Advance<1, true> : Advance<1, false>;
  const auto wide = delta ? Advance<2, true> : Advance<2, false>;
  (strip.cols == kLanes ? narrow : wide)(strip, updates, inputs, tokens, out, out_stride);
}

void SettleCells(float* cells, size_t count) {
  for (size_t i = 0; i < count; i += kLanes) Store(cells + i, Settled(Load(cells + i)));
}

constexpr RecurrentTable kTable = {
    .convolve = ConvolveRow,
    .multiply = MultiplyRow,
    .scale_to_length = ScaleRowToLength,
    .decays = DecaysOfHeads,
    .strengths = StrengthsOfHeads,
    .replay = ReplayAny,
    .advance = AdvanceAny,
    .settle = SettleCells,
};
