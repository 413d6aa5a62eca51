// Extended: a number with 64 significant bits, for constants such as the frequencies of RoPE. Saved
// KV depends on their last bits.
//
// All operations run in software on numbers of 113 bits and are then rounded, so every processor gives
// the same bits. The roundings are those of x87, with which earlier releases computed on x86.
#ifndef KVASIR_KERNELS_ROWS_EXTENDED_H_
#define KVASIR_KERNELS_ROWS_EXTENDED_H_

namespace kvasir {

class Extended {
 public:
#if defined(__x86_64__)
  using Quad = __float128;
#else
  using Quad = long double;
#endif

  // NOLINTNEXTLINE(google-explicit-constructor): it stands for a number.
  Extended(long double value) : value_(Rounded(value)) {}

  explicit operator double() const { return static_cast<double>(value_); }
  explicit operator float() const { return static_cast<float>(value_); }

  friend Extended operator+(Extended a, Extended b) { return Of(a.value_ + b.value_); }
  friend Extended operator*(Extended a, Extended b) { return Of(a.value_ * b.value_); }
  friend Extended operator/(Extended a, Extended b) { return Of(a.value_ / b.value_); }

  // Each takes a few microseconds. REQUIRES: this is positive and finite.
  Extended Log() const;                   // The natural logarithm.
  Extended Pow(Extended exponent) const;  // REQUIRES: the result is within the range of a double.

 private:
  Extended() = default;
  static Quad Rounded(Quad value);  // To 64 significant bits, ties to even.
  static Extended Of(Quad value);

  Quad value_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_EXTENDED_H_
