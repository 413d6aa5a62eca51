// Numbers of JSON within bounds, as pieces of a grammar.
// Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_NUMBER_RANGE_H_
#define KVASIR_TEXT_GRAMMAR_NUMBER_RANGE_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "text/grammar/program.h"

namespace kvasir {

// An exact number: 0.DIGITS times 10 to the power of `point`.
struct Decimal {
  bool negative = false;
  std::string digits;  // Without zeros at either end, so empty for 0.
  int point = 0;

  // `text` is a number in JSON's notation.
  static Decimal Parse(std::string_view text);
  std::string ToText() const;
  double ToDouble() const;

  // The power of ten of the last digit.
  int scale() const { return point - static_cast<int>(digits.size()); }
  bool is_whole() const { return scale() >= 0; }
  // REQUIRES: `step` is positive and has at most kMaxStepDigits digits.
  bool IsMultipleOf(const Decimal& step) const;
  static constexpr size_t kMaxStepDigits = 18;

  friend bool operator<(const Decimal& a, const Decimal& b);
};

struct NumberRange {
  std::optional<Decimal> low, high;
  bool above_low = false;   // `low` itself is excluded.
  bool below_high = false;  // Likewise.

  bool Contains(const Decimal& number) const {
    return (!low.has_value() || (above_low ? *low < number : !(number < *low))) &&
           (!high.has_value() || (below_high ? number < *high : !(*high < number)));
  }
  bool empty() const { return low && high && !(*low < *high) && !Contains(*low); }
  // Makes one end stricter, if `bound` is.
  void Narrow(const Decimal& bound, bool is_low, bool excluded);
};

// Numbers have at most so many digits on each side of the point, so that no answer is endless.
inline constexpr int kMaxNumberDigits = 24;

struct NumberSpelling {
  bool integer = false;  // No point and no exponent.
  // No exponent and no limit on digits, which keeps an intersection small (intersection.h).
  bool uncounted = false;
};
// A number stays finite and within the range when it is read as a double.
GrammarBuilder::Piece AddNumber(const NumberRange& range, NumberSpelling spelling,
                                GrammarBuilder& builder);

// Among the numbers without an exponent, those that `step` divides. It allows other texts too.
// InvalidArgument: the step has too many digits. REQUIRES: it is positive.
StatusOr<GrammarBuilder::Piece> AddMultiples(const Decimal& step, GrammarBuilder& builder);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_NUMBER_RANGE_H_
