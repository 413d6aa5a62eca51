// Extended: a number with the 64 significant bits of x87, for constants that are computed once for a
// model, such as the frequencies of RoPE. Saved KV depends on their last bits.
//
// On x86 this is `long double`. On aarch64 that type has 113 bits, so each operation is rounded to 64,
// and Log and Pow take the steps that the C library takes on x86. docs/dev/ARM.md says how exactly
// the results agree.
#ifndef KVASIR_KERNELS_ROWS_EXTENDED_H_
#define KVASIR_KERNELS_ROWS_EXTENDED_H_

namespace kvasir {

class Extended {
 public:
  Extended(long double value);  // NOLINT(google-explicit-constructor): it stands for a number.

  explicit operator double() const { return static_cast<double>(value_); }
  explicit operator float() const { return static_cast<float>(value_); }

  friend Extended operator+(Extended a, Extended b) { return a.value_ + b.value_; }
  friend Extended operator*(Extended a, Extended b) { return a.value_ * b.value_; }
  friend Extended operator/(Extended a, Extended b) { return a.value_ / b.value_; }

  Extended Log() const;                   // The natural logarithm.
  Extended Pow(Extended exponent) const;  // REQUIRES: this is positive.

 private:
  long double value_;
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_EXTENDED_H_
