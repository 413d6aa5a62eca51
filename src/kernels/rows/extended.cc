#include "kernels/rows/extended.h"

#include <array>
#include <bit>
#include <cstddef>
#include <numbers>

namespace kvasir {
namespace {

// IEEE 754 defines every bit of a sum, product or quotient of these. Nothing else is used here,
// because the last bits of a library's logarithms and powers differ between processors.
using Quad = Extended::Quad;
using QuadBits = unsigned __int128;

constexpr int kQuadFractionBits = 112;
constexpr int kQuadExponentBias = 16383;
constexpr Quad kQuadLn2 =
    Quad{0x1.62e42fefa39efp-1} + Quad{0x1.abc9e3b39803fp-56} + Quad{0x1.7b57a079a1934p-111};

// Enough terms for 113 bits in both series below.
using QuadSeries = std::array<Quad, 24>;

// atanh(z) / z = 1 + z^2 / 3 + z^4 / 5 + ...
constexpr QuadSeries kAtanhSeries = [] {
  QuadSeries series{};
  for (size_t i = 0; i < series.size(); ++i) series[i] = Quad{1} / (2 * i + 1);
  return series;
}();

// (e^x - 1) / x = 1 + x / 2! + x^2 / 3! + ...
constexpr QuadSeries kExpSeries = [] {
  QuadSeries series{1};
  for (size_t i = 1; i < series.size(); ++i) series[i] = series[i - 1] / (i + 1);
  return series;
}();

Quad SumOfSeries(const QuadSeries& series, Quad x) {
  Quad sum = 0;
  for (size_t i = series.size(); i-- > 0;) sum = sum * x + series[i];
  return sum;
}

Quad QuadPowerOfTwo(int exponent) {
  return std::bit_cast<Quad>(static_cast<QuadBits>(exponent + kQuadExponentBias)
                             << kQuadFractionBits);
}

Quad QuadLog2(Quad x) {
  int exponent =
      static_cast<int>(std::bit_cast<QuadBits>(x) >> kQuadFractionBits) - kQuadExponentBias;
  if (x > std::numbers::sqrt2 * QuadPowerOfTwo(exponent)) ++exponent;
  const Quad rest = x * QuadPowerOfTwo(-exponent);
  const Quad z = (rest - 1) / (rest + 1);  // At most 0.172, and ln(rest) = 2 atanh(z).
  return exponent + 2 * z * SumOfSeries(kAtanhSeries, z * z) / kQuadLn2;
}

}  // namespace

Quad Extended::Rounded(Quad value) {
  constexpr int kDropped = kQuadFractionBits + 1 - 64;
  QuadBits bits = std::bit_cast<QuadBits>(value);
  bits += (QuadBits{1} << (kDropped - 1)) - 1 + (bits >> kDropped & 1);
  return std::bit_cast<Quad>(bits >> kDropped << kDropped);
}

Extended Extended::Of(Quad value) {
  Extended number;
  number.value_ = Rounded(value);
  return number;
}

// x87 multiplies the binary logarithm with its rounded constant ln 2.
Extended Extended::Log() const { return Of(Rounded(kQuadLn2) * QuadLog2(value_)); }

// x87 has an instruction for 2^fraction - 1. Its argument, its result and the sum with 1 are rounded.
Extended Extended::Pow(Extended exponent) const {
  const Quad power = exponent.value_ * QuadLog2(value_);
  const auto whole = static_cast<int>(power < 0 ? power - 0.5 : power + 0.5);
  const Quad x = Rounded(power - whole) * kQuadLn2;
  return Of((1 + Rounded(x * SumOfSeries(kExpSeries, x))) * QuadPowerOfTwo(whole));
}

}  // namespace kvasir
