#include "text/grammar/number_range.h"

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <map>
#include <tuple>
#include <utility>
#include <vector>

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;

constexpr std::string_view kSmallestDouble = "5e-324", kLargestDouble = "1.7976931348623157e308";
constexpr uint32_t kMaxRemainders = 1024;

// The digit of `number` that stands for this power of ten.
uint32_t DigitAt(const Decimal& number, int power) {
  if (power >= number.point || power < number.scale()) return '0';
  return static_cast<uint32_t>(number.digits[static_cast<size_t>(number.point - 1 - power)]);
}

// The next double beyond an excluded bound. Every text from there on is read as another number.
Decimal NextDouble(const Decimal& bound, double direction) {
  const double next = std::nextafter(bound.ToDouble(), direction);
  return Decimal::Parse(std::isinf(next) ? "1e309" : fmt::format("{}", next));
}

// Writes numbers without a sign.
class Magnitudes {
 public:
  Magnitudes(NumberSpelling spelling, GrammarBuilder& builder)
      : spelling_(spelling),
        builder_(builder),
        digit_(builder.Character({{'0', '9'}})),
        point_(builder.Text(".")) {}

  // The numbers of `range` that are not negative.
  Piece Within(const NumberRange& range) {
    if (range.empty() || (range.high && range.high->negative)) return builder_.Never();
    Decimal low = range.low && !range.low->negative ? *range.low : Decimal();
    Decimal high = range.high.value_or(Decimal::Parse(kLargestDouble));
    if (!range.Contains(low)) {
      if (high.digits.empty()) return builder_.Never();
      low = spelling_.integer ? Nudged(low, /*up=*/true) : NextDouble(low, INFINITY);
    }
    if (range.below_high)
      high = spelling_.integer ? Nudged(high, /*up=*/false) : NextDouble(high, 0);
    if (high < low) return builder_.Never();
    const Piece plain = Plain(low, high);
    if (spelling_.integer || spelling_.uncounted) return plain;
    // Towards an open end of the range, any of its numbers may get a short exponent.
    constexpr int kOpen = 100 + kMaxNumberDigits;
    const bool open_below = low.digits.empty() || low.point<-kOpen, open_above = high.point> kOpen;
    const Piece exponent = Exponent(open_below ? -99 : 0, open_above ? 99 : 0);
    std::vector<Piece> choices = {builder_.Sequence({plain, builder_.Optional(exponent)})};
    if (low.digits.empty()) low = Decimal::Parse(kSmallestDouble);
    for (int width = 1; width <= 3 && !high.digits.empty(); ++width) {
      if (width == 1 || !open_above || !open_below) AddScientific(low, high, width, &choices);
    }
    return builder_.Choice(std::move(choices));
  }

 private:
  // Moves a whole bound by a tenth, so that integers exclude it.
  static Decimal Nudged(Decimal bound, bool up) {
    if (!bound.is_whole()) return bound;
    if (!up) --bound.digits.back();
    bound.digits.resize(static_cast<size_t>(bound.point), up ? '0' : '9');
    bound.digits += up ? '1' : '9';
    return Decimal::Parse(bound.ToText());
  }

  Piece Plain(const Decimal& low, const Decimal& high) {
    const int first = std::max(low.point, 1), last = std::max(high.point, 1);  // Widths.
    if (first > kMaxNumberDigits) return builder_.Never();
    if (first == last) return Digits(first - 1, &low, &high);
    std::vector<Piece> choices = {Digits(first - 1, &low, nullptr)};
    const Decimal round{false, "1", last};
    if (last <= kMaxNumberDigits) choices.push_back(Digits(last - 1, &round, &high));
    const uint32_t more =
        last <= kMaxNumberDigits ? static_cast<uint32_t>(last - 2) : AtMost(kMaxNumberDigits - 1);
    choices.push_back(builder_.Sequence(
        {builder_.Character({{'1', '9'}}),
         builder_.Repeat(digit_, static_cast<uint32_t>(first), more), AnyDigits(-1)}));
    return builder_.Choice(std::move(choices));
  }

  // Numbers with `width` digits before the point, and an exponent. With several digits it is not
  // negative: a model that wants 150 under a maximum of 100 should not be led to 150e-1.
  void AddScientific(const Decimal& low, const Decimal& high, int width,
                     std::vector<Piece>* choices) {
    const Decimal round{false, "1", width}, from{false, low.digits, width},
        to{false, high.digits, width};
    const auto add = [&](const Decimal* min, const Decimal* max, int first, int last) {
      if (width > 1) first = std::max(first, 1);
      if (first > last) return;
      choices->push_back(builder_.Sequence({Digits(width - 1, min, max), Exponent(first, last)}));
    };
    const int first = low.point - width, last = high.point - width;
    if (first == last) return add(&from, &to, first, last);
    add(&from, nullptr, first, first);
    add(&round, nullptr, first + 1, last - 1);
    add(&round, &to, last, last);
  }

  Piece Exponent(int first, int last) {
    Magnitudes integers({.integer = true}, builder_);
    const auto with_sign = [&](Piece sign, int min, int max) {
      if (max < 0) return builder_.Never();
      const Decimal low = Decimal::Parse(std::to_string(std::max(min, 0)));
      return builder_.Sequence({sign, builder_.Repeat(builder_.Text("0"), 0, 2),
                                integers.Plain(low, Decimal::Parse(std::to_string(max)))});
    };
    return builder_.Sequence(
        {builder_.Character({{'E', 'E'}, {'e', 'e'}}),
         builder_.Choice({with_sign(builder_.Optional(builder_.Text("+")), first, last),
                          with_sign(builder_.Text("-"), -last, -first)})});
  }

  // The rest of a number, from the digit for this power of ten on. A bound is nullptr once the
  // digits so far differ from its own, since it then holds whatever follows.
  Piece Digits(int power, const Decimal* low, const Decimal* high) {
    if (low != nullptr && (low->digits.empty() || power < low->scale())) low = nullptr;
    if (low == nullptr && high == nullptr) return AnyDigits(power);
    const Piece end = low == nullptr && power < 0 ? builder_.Empty() : builder_.Never();
    if (power < (spelling_.integer ? 0 : -kMaxNumberDigits)) return end;
    if (low == nullptr && power < std::min(high->scale(), 0))
      return Fraction(power, builder_.Text("0"));
    uint32_t from = low == nullptr ? '0' : DigitAt(*low, power);
    uint32_t to = high == nullptr ? '9' : DigitAt(*high, power);
    std::vector<Piece> choices;
    const auto add = [&](uint32_t first, uint32_t last, const Decimal* min, const Decimal* max) {
      const Piece before = power == -1 ? point_ : builder_.Empty();
      choices.push_back(builder_.Sequence(
          {before, builder_.Character({{first, last}}), Digits(power - 1, min, max)}));
    };
    if (from == to) {
      add(from, to, low, high);
    } else {
      const bool low_goes_on = low != nullptr && power > low->scale();
      if (low_goes_on) add(from, from, low, nullptr);
      if (high != nullptr) add(to, to, nullptr, high);
      from += low_goes_on ? 1 : 0;
      to -= high != nullptr ? 1 : 0;
      if (from <= to) add(from, to, nullptr, nullptr);
    }
    if (end != builder_.Never()) choices.push_back(end);
    return builder_.Choice(std::move(choices));
  }

  // Shared pieces end in shared instructions, which keeps the automaton's states few.
  Piece AnyDigits(int power) {
    if (power < 0 && spelling_.integer) return builder_.Empty();
    if (!any_digits_.contains(power)) {
      any_digits_[power] =
          power < 0 ? Fraction(power, digit_) : builder_.Sequence({digit_, AnyDigits(power - 1)});
    }
    return any_digits_[power];
  }

  Piece Fraction(int power, Piece digit) {
    const uint32_t max = AtMost(kMaxNumberDigits + power + 1);
    if (power < -1) return builder_.Repeat(digit, 0, max);
    return builder_.Optional(builder_.Sequence({point_, builder_.Repeat(digit, 1, max)}));
  }

  uint32_t AtMost(int count) const {
    return spelling_.uncounted ? GrammarBuilder::kUnlimited : static_cast<uint32_t>(count);
  }

  const NumberSpelling spelling_;
  GrammarBuilder& builder_;
  const Piece digit_, point_;
  std::map<int, Piece> any_digits_;
};

}  // namespace

Decimal Decimal::Parse(std::string_view text) {
  const bool minus = text.starts_with('-');
  if (minus) text.remove_prefix(1);
  const size_t e = std::min(text.find_first_of("eE"), text.size());
  const int exponent = e < text.size() ? std::atoi(std::string(text.substr(e + 1)).c_str()) : 0;
  std::string all(text.substr(0, e));
  const size_t whole_count = std::min(all.find('.'), all.size());
  all.erase(whole_count, 1);
  const size_t first = all.find_first_not_of('0');
  if (first == std::string::npos) return {};
  return {minus, all.substr(first, all.find_last_not_of('0') + 1 - first),
          static_cast<int>(whole_count) - static_cast<int>(first) + exponent};
}

std::string Decimal::ToText() const {
  return fmt::format("{}0.{}0e{}", negative ? "-" : "", digits, point);
}

double Decimal::ToDouble() const { return std::strtod(ToText().c_str(), nullptr); }

bool Decimal::IsMultipleOf(const Decimal& step) const {
  const uint64_t divisor = std::stoull(step.digits);
  uint64_t remainder = 0;
  for (int power = point - 1; power >= step.scale(); --power) {
    remainder = (remainder * 10 + (DigitAt(*this, power) - '0')) % divisor;
  }
  return digits.empty() || (remainder == 0 && scale() >= step.scale());
}

bool operator<(const Decimal& a, const Decimal& b) {
  if (a.negative != b.negative) return a.negative;
  const auto size = [](const Decimal& x) {
    return std::tuple(!x.digits.empty(), x.point, std::string_view(x.digits));
  };
  return a.negative ? size(b) < size(a) : size(a) < size(b);
}

void NumberRange::Narrow(const Decimal& bound, bool is_low, bool excluded) {
  std::optional<Decimal>& limit = is_low ? low : high;
  bool& limit_excluded = is_low ? above_low : below_high;
  if (!limit.has_value() || (is_low ? *limit < bound : bound < *limit)) {
    limit = bound;
    limit_excluded = excluded;
  } else if (!(*limit < bound) && !(bound < *limit)) {
    limit_excluded = limit_excluded || excluded;
  }
}

Piece AddNumber(const NumberRange& range, NumberSpelling spelling, GrammarBuilder& builder) {
  Magnitudes magnitudes(spelling, builder);
  const Piece positive = magnitudes.Within(range);
  if (range.low && !range.low->negative) return positive;
  NumberRange mirrored{range.high, range.low, range.below_high, range.above_low};
  for (std::optional<Decimal>* bound : {&mirrored.low, &mirrored.high}) {
    if (bound->has_value()) (*bound)->negative = !(*bound)->negative && !(*bound)->digits.empty();
  }
  const Piece negative = range.low || range.high ? magnitudes.Within(mirrored) : positive;
  return builder.Choice({positive, builder.Sequence({builder.Text("-"), negative})});
}

StatusOr<Piece> AddMultiples(const Decimal& step, GrammarBuilder& builder) {
  if (step.digits.size() > 4 || std::stoul(step.digits) > kMaxRemainders ||
      std::abs(step.scale()) > kMaxNumberDigits / 2) {
    return InvalidArgument(
        "it must be a whole number up to {}, times a power of ten from 1e-{} to 1e{}",
        kMaxRemainders, kMaxNumberDigits / 2, kMaxNumberDigits / 2);
  }
  const size_t divisor = std::stoul(step.digits);
  std::vector<Piece> digits;
  for (uint32_t c = '0'; c <= '9'; ++c) digits.push_back(builder.Character({{c, c}}));
  const Piece point = builder.Text(".");
  const Piece zeros = builder.Repeat(digits[0], 0, GrammarBuilder::kUnlimited);
  const Piece no_fraction = builder.Optional(builder.Sequence({point, zeros}));
  const auto digit_or = [&](std::vector<Piece> choices, size_t remainder,
                            const std::vector<Piece>& next) {
    for (size_t digit = 0; digit < 10; ++digit) {
      const Piece then = next[(remainder * 10 + digit) % divisor];
      if (then != builder.Never()) choices.push_back(builder.Sequence({digits[digit], then}));
    }
    return builder.Choice(std::move(choices));
  };
  // What may follow, by the remainder of the digits so far. It is built from the step's last place
  // behind the point towards the point. Where the text ends early, the missing digits are zeros.
  std::vector<Piece> rest(divisor, builder.Never());
  rest[0] = zeros;
  size_t missing = 1;
  const auto may_end = [&](size_t remainder) {
    return remainder * missing % divisor == 0 ? builder.Empty() : builder.Never();
  };
  for (int place = step.scale(); place < 0; ++place) {
    missing *= 10;
    const std::vector<Piece> next = rest;
    for (size_t i = 0; i < divisor; ++i) rest[i] = digit_or({may_end(i)}, i, next);
  }
  const auto zero_count = static_cast<uint32_t>(std::max(step.scale(), 0));
  const Piece last_zeros = builder.Repeat(digits[0], zero_count, zero_count);
  std::vector<Piece> whole(divisor);
  for (Piece& rule : whole) rule = builder.NewRule("remainder");
  for (size_t i = 0; i < divisor; ++i) {
    const Piece end = builder.Choice({may_end(i), builder.Sequence({point, rest[i]})});
    builder.Define(whole[i], digit_or({builder.Sequence({last_zeros, end})}, i, whole));
  }
  return builder.Sequence({builder.Optional(builder.Text("-")),
                           builder.Choice({whole[0], builder.Sequence({digits[0], no_fraction})})});
}

}  // namespace kvasir
