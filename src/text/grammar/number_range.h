// Numbers of JSON within bounds, as pieces of a grammar.
// Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_NUMBER_RANGE_H_
#define KVASIR_TEXT_GRAMMAR_NUMBER_RANGE_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>

#include "text/grammar/program.h"

namespace kvasir {

// A bound: the absolute value is `whole` and the digits of `fraction` after the point.
struct Decimal {
  static constexpr uint64_t kTooLarge = 10'000'000'000'000'000'000u;
  bool negative = false;
  uint64_t whole = 0;    // At most kTooLarge, which also stands for all above.
  std::string fraction;  // Without zeros at the end.

  // `text` is a number in JSON's notation.
  static Decimal Parse(std::string_view text);

  friend bool operator<(const Decimal& a, const Decimal& b) {
    if (a.negative != b.negative) return a.negative;
    const auto size_a = std::tie(a.whole, a.fraction), size_b = std::tie(b.whole, b.fraction);
    return a.negative ? size_b < size_a : size_a < size_b;
  }
};

struct NumberRange {
  std::optional<Decimal> low, high;
  bool above_low = false;   // `low` itself is excluded.
  bool below_high = false;  // Likewise.

  bool Contains(const Decimal& number) const {
    return (!low.has_value() || (above_low ? *low < number : !(number < *low))) &&
           (!high.has_value() || (below_high ? number < *high : !(*high < number)));
  }
};

// REQUIRES: no bound is kTooLarge. Integers have at most 18 digits where there is no bound; other
// numbers at most 15 before the point and 17 behind it, so that no answer ends in endless digits.
GrammarBuilder::Piece AddInteger(const NumberRange& range, GrammarBuilder& builder);
// Integers of any size that `step` divides.
GrammarBuilder::Piece AddMultiples(uint32_t step, GrammarBuilder& builder);
GrammarBuilder::Piece AddNumber(const NumberRange& range, GrammarBuilder& builder);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_NUMBER_RANGE_H_
