// Kernels::round_span in the compiler's vector types. Each instruction set's file includes this inside
// its anonymous namespace. Registers of 4 and of 8 floats do the same operations in the same order.

#if defined(__AVX2__)
constexpr int kWidth = 8;
#else
constexpr int kWidth = 4;
#endif
using Floats = float __attribute__((vector_size(4 * kWidth)));
// Only for pointers into arrays. On Arm, g++ from 14 on crashes if a function takes such a type.
using FloatsInMemory = float __attribute__((vector_size(4 * kWidth), aligned(4), may_alias));
using Words = uint32_t __attribute__((vector_size(4 * kWidth)));
constexpr int kBlockRegisters = kBlockCols / kWidth;

// Element i of the result is element i ^ d. A register without such an element stays as it is.
template <int d, typename Vector>
inline Vector Swapped(Vector v) {
  if constexpr (sizeof(Vector) == 32) {
    return __builtin_shufflevector(v, v, d, 1 ^ d, 2 ^ d, 3 ^ d, 4 ^ d, 5 ^ d, 6 ^ d, 7 ^ d);
  } else {
    return __builtin_shufflevector(v, v, d % 4, (1 ^ d) % 4, (2 ^ d) % 4, (3 ^ d) % 4);
  }
}

inline Floats Larger(Floats a, Floats b) { return a > b ? a : b; }

// One stage of the Walsh-Hadamard transform: elements a and b at distance d become a + b and a - b.
template <int d>
inline Floats Butterflies(Floats v) {
  Words flips = {};
  for (int i = 0; i < kWidth; ++i) flips[i] = (i & d) != 0 ? 1u << 31 : 0;
  return d < kWidth ? Swapped<d>(v) + Floats(Words(v) ^ flips) : v;
}

// The stages between kCount registers that lie kStep apart.
template <int kCount, int kStep>
inline __attribute__((always_inline)) void Butterflies(Floats* v) {
#pragma GCC unroll 4
  for (int d = 1; d < kCount; d *= 2) {
#pragma GCC unroll 16
    for (int i = 0; i < kCount; ++i) {
      if ((i & d) != 0) continue;
      const Floats a = v[i * kStep], b = v[(i + d) * kStep];
      v[i * kStep] = a + b;
      v[(i + d) * kStep] = a - b;
    }
  }
}

// Adds term(i) over the registers of a block. Elements 0 and 2 of the result are its lanes' sums.
template <typename Term>
inline auto LaneSums(Term term) {
  auto even = term(0), odd = term(1);
  if (kWidth == 8) even += odd;
#pragma GCC unroll 16
  for (int i = 2; i < kBlockRegisters; ++i) (kWidth == 8 || i % 2 == 0 ? even : odd) += term(i);
  even += kWidth == 8 ? Swapped<4>(even) : odd;
  return even + Swapped<1>(even);
}

// The smallest scale that keeps the codes of y within the limits.
template <int kBlocks>
inline float ScaleOf(const Floats* y, CodeLimits limits) {
  Floats squares = {}, total = {}, peaks = {};
  for (int b = 0; b < kBlocks; ++b, y += kBlockRegisters) {
    const Floats own = LaneSums([&](int i) {
      const auto magnitudes = Floats(Words(y[i]) & 0x7FFFFFFF);
      peaks = Larger(magnitudes + Swapped<1>(magnitudes) * limits.neighbour, peaks);
      return y[i] * y[i];
    });
    squares = Larger(own, squares);
    total += own;
  }
  const float energy = total[0] + total[2];
  if (!(energy < __builtin_inff())) return __builtin_nanf("");
  if (energy < 0x1p-100f) return 0;  // The squares have lost their precision.
  peaks = Larger(peaks, Swapped<4>(peaks));
  peaks = Larger(peaks, Swapped<2>(peaks));
  const float by_peak = Larger(peaks, Swapped<1>(peaks))[0] / 127;
  const float by_rms = __builtin_sqrtf(Larger(squares, Swapped<2>(squares))[0] / 32) / limits.rms;
  return by_peak > by_rms ? by_peak : by_rms;
}

template <int kBlocks>
void RoundSpan(const float* x, CodeLimits limits, Record* records, size_t step) {
  alignas(64) Floats y[kBlocks * kBlockRegisters];
  for (int first = 0; first < kBlocks * kBlockRegisters; first += kBlockRegisters) {
#pragma GCC unroll 16
    for (int i = 0; i < kBlockRegisters; ++i) {
      const Floats flipped = reinterpret_cast<const FloatsInMemory*>(x)[first + i] *
                             reinterpret_cast<const FloatsInMemory*>(kSigns.of)[first + i];
      y[first + i] = Butterflies<4>(Butterflies<2>(Butterflies<1>(flipped)));
    }
    Butterflies<kBlockRegisters, 1>(y + first);
  }
  for (int i = 0; i < kBlockRegisters; ++i) Butterflies<kBlocks, kBlockRegisters>(y + i);

  const float scale = ScaleOf<kBlocks>(y, limits);
  if (!(scale > 0)) __builtin_memset(y, 0, sizeof y);
  const float inverse = scale > 0 ? 1 / scale : 0;
  uint32_t start = 0;
  for (int b = 0; b < kBlocks; ++b) {
    // Adding 1.5 * 2^23 rounds to an integer in the low bits. Times 32 * 128, its own bits overflow to 0.
    alignas(64) uint32_t codes[kBlockCols];
    const Words starts = uint32_t{kCodeOffset} * -LaneSums([&](int i) {
                           const Floats rounded = y[b * kBlockRegisters + i] * inverse + 0x1.8p23f;
                           return Words(reinterpret_cast<FloatsInMemory*>(codes)[i] = rounded);
                         });
    Record& record = records[b * step];
    for (uint32_t k = 0; k < kBlockCols; ++k) record.codes[k] = static_cast<int8_t>(codes[k]);
    record.lane_starts[0] = static_cast<int16_t>(starts[0]);
    record.lane_starts[1] = static_cast<int16_t>(starts[2]);
    start += starts[0] + starts[2];
  }
  records->start = static_cast<int32_t>(start);
  records->scale = scale;
}

void RoundAnySpan(const float* x, uint32_t blocks, CodeLimits limits, Record* records,
                  size_t step) {
  (blocks == 4   ? RoundSpan<4>
   : blocks == 2 ? RoundSpan<2>
                 : RoundSpan<1>)(x, limits, records, step);
}
