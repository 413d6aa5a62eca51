#include "kernels/rows/extended.h"

#include <cmath>
#include <limits>
#include <numbers>

namespace kvasir {
namespace {

constexpr int kX87Bits = 64;
constexpr bool kIsX87 = std::numeric_limits<long double>::digits == kX87Bits;
static_assert(std::numeric_limits<long double>::digits >= kX87Bits);

// Rounds to the nearest number with 64 significant bits, ties to even.
long double RoundedToX87(long double value) {
  if (kIsX87 || !std::isfinite(value)) return value;
  int exponent = 0;
  const long double fraction = std::frexp(value, &exponent);
  return std::ldexp(std::rint(std::ldexp(fraction, kX87Bits)), exponent - kX87Bits);
}

}  // namespace

Extended::Extended(long double value) : value_(RoundedToX87(value)) {}

Extended Extended::Log() const {
  if (kIsX87) return std::log(value_);
  // One instruction of x87 multiplies the binary logarithm with its rounded constant ln 2.
  return RoundedToX87(std::numbers::ln2_v<long double>) * std::log2(value_);
}

Extended Extended::Pow(Extended exponent) const {
  if (kIsX87) return std::pow(value_, exponent.value_);
  // x87 has an instruction for 2^fraction - 1. Its argument, its result and the sum with 1 are rounded.
  const long double power = exponent.value_ * std::log2(value_);
  const long double whole = std::round(power);
  const long double fraction = RoundedToX87(power - whole);
  const long double less_one =
      RoundedToX87(std::expm1(fraction * std::numbers::ln2_v<long double>));
  return (1 + less_one) * std::exp2(whole);
}

}  // namespace kvasir
