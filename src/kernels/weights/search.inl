// Least squares over grids. For given codes the best scale (and minimum) is a linear problem; for
// given scales the best codes are the nearest ones. Neither step makes the error larger. So the
// search alternates them from several starting grids and keeps the best result.
//
// Each lane of a vector searches one block. Lanes never mix, and the order of every sum is written
// down, so the bytes do not depend on the width of the vectors.
//
// Included inside an anonymous namespace, after simd/half.inl and these definitions:
//   Floats           a vector of 4 or 8 floats
//   Round(a)         the nearest whole numbers, ties to even
//   AddSquare(s, a)  s + a * a, for results that need no rounding

constexpr int kLanes = sizeof(Floats) / sizeof(float);
using Ints = int32_t __attribute__((vector_size(4 * kLanes)));  // Also the result of a comparison.

constexpr Floats kZeros = {};
constexpr float kInfinity = __builtin_inff();

Floats All(float value) { return value - kZeros; }

// Both return `a` if the two are equal or unordered.
Floats Min(Floats a, Floats b) { return b < a ? b : a; }
Floats Max(Floats a, Floats b) { return b > a ? b : a; }
Floats Abs(Floats a) { return Max(a, -a); }

Floats RatioOrZero(Floats a, Floats b) { return b == 0.0f ? kZeros : a / b; }

// The whole numbers from `low` to `high`.
struct Codes {
  Floats low;
  Floats high;

  Floats Nearest(Floats value) const { return Round(Min(Max(value, low), high)); }
};

// A grid: value = scale * code + offset.
struct Line {
  Floats scale = {};
  Floats offset = {};
};

// The first of the candidates with the least error; zeros where no error was finite.
struct Best {
  Line line;
  Floats error = All(kInfinity);

  void Consider(const Line& candidate, Floats its_error) {
    const Ints better = its_error < error;
    line = {better ? candidate.scale : line.scale, better ? candidate.offset : line.offset};
    error = better ? its_error : error;
  }
};

// term(0) + ... + term(N - 1), by way of eight partial sums.
template <int N, typename Term>
[[gnu::always_inline]] inline Floats Sum(Term term) {
  Floats pairs[4];
  for (int first = 0; first < 4; ++first) {
    Floats a = term(first);
    Floats b = term(first + 4);
    for (int i = first + 8; i < N; i += 8) {
      a += term(i);
      b += term(i + 4);
    }
    pairs[first] = a + b;
  }
  return (pairs[0] + pairs[1]) + (pairs[2] + pairs[3]) + 0.0f;  // Never -0.
}

// kLanes consecutive blocks of N values. Without kHasOffset, all their grids pass through zero.
template <int N, bool kHasOffset>
class Blocks {
 public:
  Blocks(const float* x, const Codes& codes) : codes_(codes) {
    for (int lane = 0; lane < kLanes; ++lane) {
      for (int i = 0; i < N; ++i) x_[i][lane] = x[lane * N + i];
    }
    sum_ = Sum<N>([&](int i) { return x_[i]; });
  }

  const auto& values() const { return x_; }

  // The best line for the codes that are nearest on `line`. Its offset is not positive.
  [[gnu::noinline]] Line Refined(const Line& line) const {
    Floats codes[N];
    NearestCodes(line, codes);
    Floats sums[4] = {};  // Sums of codes are exact in any order.
    Floats squares[4] = {};
    for (int i = 0; i < N; i += 4) {
      for (int k = 0; k < 4; ++k) {
        sums[k] += codes[i + k];
        squares[k] = AddSquare(squares[k], codes[i + k]);
      }
    }
    const Floats q = (sums[0] + sums[1]) + (sums[2] + sums[3]);
    const Floats qq = (squares[0] + squares[1]) + (squares[2] + squares[3]);
    const Floats qx = Sum<N>([&](int i) { return codes[i] * x_[i]; });
    const Line through_zero = {RatioOrZero(qx, qq)};
    if constexpr (!kHasOffset) return through_zero;
    const Floats determinant = float{N} * qq - q * q;
    const Line fit = {(float{N} * qx - q * sum_) / determinant, (qq * sum_ - q * qx) / determinant};
    const Ints fits = (determinant > 0.0f) & (fit.offset <= 0.0f);
    return {fits ? fit.scale : through_zero.scale, fits ? fit.offset : kZeros};
  }

  [[gnu::noinline]] Floats SquaredError(const Line& line) const {
    Floats codes[N];
    NearestCodes(line, codes);
    return Sum<N>([&](int i) {
      const Floats scaled = line.scale * codes[i];
      const Floats error = x_[i] - (kHasOffset ? scaled + line.offset : scaled);
      return error * error;
    });
  }

  // Writes the nearest codes, counted from the lowest one; zeros where `error` is not finite.
  void Store(const Line& line, Floats error, uint8_t* q) const {
    Floats codes[N];
    NearestCodes(line, codes);
    for (int i = 0; i < N; ++i) {
      const Floats code = error < kInfinity ? codes[i] - codes_.low : kZeros;
      const Ints whole = __builtin_convertvector(code, Ints);
      for (int lane = 0; lane < kLanes; ++lane) q[lane * N + i] = static_cast<uint8_t>(whole[lane]);
    }
  }

 private:
  void NearestCodes(const Line& line, Floats* codes) const {
    const Floats inverse = RatioOrZero(All(1.0f), line.scale);
#pragma GCC unroll 8
    for (int i = 0; i < N; ++i) {
      codes[i] = codes_.Nearest((kHasOffset ? x_[i] - line.offset : x_[i]) * inverse);
    }
  }

  Floats x_[N];
  Floats sum_;
  Codes codes_;
};

using RangeBlocks = Blocks<32, true>;
using ScaleBlocks = Blocks<16, false>;

// The best grid of codes [0, max_code], with scale >= 0 and offset <= 0.
Line SearchRange(const RangeBlocks& blocks, float max_code) {
  constexpr int kStarts = 19;
  constexpr int kRefinements = 3;
  Floats low = kZeros;
  Floats high = All(-kInfinity);
  for (const Floats x : blocks.values()) {
    low = Min(low, x);
    high = Max(high, x);
  }
  const Floats width = high - low;
  // From grids that do not reach the extreme values to grids that reach beyond them.
  Line lines[kStarts];
  for (int i = 0; i < kStarts; ++i) {
    const Floats scale = width / (max_code - 0.25f * static_cast<float>(i - 12));
    // A finer grid covers the range in part: about its middle.
    lines[i] = {scale, Min(low + (width - scale * max_code) * 0.5f, kZeros)};
  }
  // The starts take turns, so that the processor need not wait for the divisions of one.
  Ints dropped[kStarts] = {};
  for (int round = 0; round < kRefinements; ++round) {
    for (int i = 0; i < kStarts; ++i) {
      lines[i] = blocks.Refined(lines[i]);
      dropped[i] |= lines[i].scale < 0.0f;
    }
  }
  Best best;
  for (int i = 0; i < kStarts; ++i) {
    best.Consider(lines[i], dropped[i] ? All(kInfinity) : blocks.SquaredError(lines[i]));
  }
  const Ints flat = width <= 0.0f;  // All values are equal, and not positive.
  return {flat ? kZeros : best.line.scale, flat ? low : best.line.offset};
}

// The best scale, of either sign, of codes [-zero, zero).
Floats SearchScale(const ScaleBlocks& blocks, float zero) {
  constexpr int kStarts = 25;
  constexpr int kRefinements = 2;
  Floats extreme = kZeros;
  for (const Floats x : blocks.values()) extreme = Abs(x) > Abs(extreme) ? x : extreme;
  Line lines[kStarts];
  for (int i = 0; i < kStarts; ++i) {
    lines[i].scale = -extreme / (zero + 0.1f * static_cast<float>(i - 12));
  }
  const Ints vanishes = lines[kStarts - 1].scale == 0.0f;
  for (int round = 0; round < kRefinements; ++round) {
    for (Line& line : lines) line = blocks.Refined(line);
  }
  Best best;
  for (const Line& line : lines) best.Consider(line, blocks.SquaredError(line));
  return vanishes ? kZeros : best.line.scale;
}

// f16 bits of largest / steps, at most the largest finite f16. Subnormal f16 are far apart: it
// takes the larger one, so that the largest scale stays within reach.
uint16_t SuperScale(float largest, float steps) {
  const uint16_t bits = HalfOfFloat(largest / steps);
  const uint32_t exponent = bits & 0x7C00U;
  if (exponent == 0x7C00U) return static_cast<uint16_t>(bits - 1);
  const bool falls_short = __builtin_fabsf(FloatOfHalf(bits) * steps) < __builtin_fabsf(largest);
  return exponent == 0 && falls_short ? static_cast<uint16_t>(bits + 1) : bits;
}

// Rounded scales are a grid of their own, and the nearest is not always the best.
constexpr float kNeighbours[] = {-2, -1, 0, 1, 2};

RangeSuper SearchRanges(const float* x, int max_code, RangeGrid* grid, uint8_t* q) {
  constexpr size_t kGroups = 8 / kLanes;
  constexpr size_t kGroupValues = 256 / kGroups;
  constexpr float kMaxStep = 63;
  const auto top = static_cast<float>(max_code);
  const Codes codes = {kZeros, All(top)};
  Line wanted[kGroups];
  float max_scale = 0.0f;
  float max_min = 0.0f;
  for (size_t g = 0; g < kGroups; ++g) {
    wanted[g] = SearchRange(RangeBlocks(x + g * kGroupValues, codes), top);
    for (int lane = 0; lane < kLanes; ++lane) {
      if (wanted[g].scale[lane] > max_scale) max_scale = wanted[g].scale[lane];
      if (-wanted[g].offset[lane] > max_min) max_min = -wanted[g].offset[lane];
    }
  }
  const RangeSuper super = {SuperScale(max_scale, kMaxStep), SuperScale(max_min, kMaxStep)};
  const Line unit = {All(FloatOfHalf(super.d)), All(-FloatOfHalf(super.m))};
  const auto line_of = [&](const Line& in_units) {
    return Line{unit.scale * in_units.scale, unit.offset * in_units.offset};
  };
  const Codes steps = {kZeros, All(kMaxStep)};
  for (size_t g = 0; g < kGroups; ++g) {
    const RangeBlocks blocks(x + g * kGroupValues, codes);
    const Floats scale = steps.Nearest(RatioOrZero(wanted[g].scale, unit.scale));
    const Floats min = steps.Nearest(RatioOrZero(wanted[g].offset, unit.offset));
    Best best;
    for (const float s : kNeighbours) {
      for (const float m : kNeighbours) {
        const Line in_units = {steps.Nearest(scale + s), steps.Nearest(min + m)};
        best.Consider(in_units, blocks.SquaredError(line_of(in_units)));
      }
    }
    blocks.Store(line_of(best.line), best.error, q + g * kGroupValues);
    for (int lane = 0; lane < kLanes; ++lane) {
      *grid++ = {static_cast<uint8_t>(best.line.scale[lane]),
                 static_cast<uint8_t>(best.line.offset[lane])};
    }
  }
  return super;
}

uint16_t SearchScales(const float* x, int zero, int8_t* scales, uint8_t* q) {
  constexpr size_t kGroups = 16 / kLanes;
  constexpr size_t kGroupValues = 256 / kGroups;
  const auto middle = static_cast<float>(zero);
  const Codes codes = {All(-middle), All(middle - 1.0f)};
  Floats wanted[kGroups];
  float extreme = 0.0f;
  for (size_t g = 0; g < kGroups; ++g) {
    wanted[g] = SearchScale(ScaleBlocks(x + g * kGroupValues, codes), middle);
    for (int lane = 0; lane < kLanes; ++lane) {
      if (__builtin_fabsf(wanted[g][lane]) > __builtin_fabsf(extreme)) extreme = wanted[g][lane];
    }
  }
  const uint16_t bits = SuperScale(extreme, -128.0f);
  const Floats unit = All(FloatOfHalf(bits));
  const Codes steps = {All(-128.0f), All(127.0f)};
  for (size_t g = 0; g < kGroups; ++g) {
    const ScaleBlocks blocks(x + g * kGroupValues, codes);
    const Floats scale = steps.Nearest(RatioOrZero(wanted[g], unit));
    Best best;
    for (const float s : kNeighbours) {
      const Floats in_units = steps.Nearest(scale + s);
      best.Consider({in_units}, blocks.SquaredError({unit * in_units}));
    }
    blocks.Store({unit * best.line.scale}, best.error, q + g * kGroupValues);
    for (int lane = 0; lane < kLanes; ++lane)
      *scales++ = static_cast<int8_t>(best.line.scale[lane]);
  }
  return bits;
}

constexpr SearchTable kTable = {SearchRanges, SearchScales};
