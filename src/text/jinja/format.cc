// Python's two ways to format: text % values and text.format(...).
#include <fmt/format.h>

#include <algorithm>
#include <cmath>
#include <cstdio>

#include "text/jinja/strings.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

constexpr int64_t kMaxWidth = 1 << 20;
constexpr int64_t kMaxFloatPrecision = 400;

// One conversion: what stands in %-08.3f or {:>8.3f}.
struct Spec {
  std::string fill;   // Empty: not given.
  char align = '\0';  // One of < > ^ =
  char sign = '-';    // What numbers that are not negative get: '+', ' ', or '-' for nothing.
  bool alternate = false;
  bool zeros = false;
  char grouping = '\0';  // ',' or '_'
  int64_t width = 0;
  int64_t precision = -1;  // -1: not given.
  char type = '\0';
};

bool IsOneOf(char c, std::string_view set) { return set.find(c) != std::string_view::npos; }

// The character at `i`, or '\0' behind the end.
char CharAt(std::string_view text, size_t i) { return i < text.size() ? text[i] : '\0'; }

// Reads the digits at *i; none are 0.
StatusOr<int64_t> ReadNumber(std::string_view text, size_t* i) {
  int64_t number = 0;
  for (; IsOneOf(CharAt(text, *i), "0123456789"); ++*i) {
    number = number * 10 + (text[*i] - '0');
    if (number > kMaxWidth) return ResourceExhausted("a number over {} in a format", kMaxWidth);
  }
  return number;
}

// Puts `separator` between groups of the digits that `number` begins with, and zeros in front of
// them until the whole has `min_size` characters.
std::string Grouped(const std::string& number, char separator, size_t group, size_t min_size) {
  const std::string_view digits = group == 4 ? "0123456789abcdefABCDEF" : "0123456789";
  const size_t count = std::min(number.find_first_not_of(digits), number.size());
  std::string out(number.rbegin(), number.rend() - static_cast<ptrdiff_t>(count));
  for (size_t i = 0; i < count || (count > 0 && out.size() < min_size); ++i) {
    if (i > 0 && i % group == 0) out += separator;
    out += i < count ? number[count - 1 - i] : '0';
  }
  return {out.rbegin(), out.rend()};
}

// As C's printf, which Python follows.
std::string PrintFloat(double magnitude, char type, int64_t precision, bool alternate) {
  const std::string format = fmt::format("%{}.*{}", alternate ? "#" : "", type);
  char buffer[2 * kMaxFloatPrecision];
  std::snprintf(buffer, sizeof buffer, format.c_str(), static_cast<int>(precision), magnitude);
  return buffer;
}

std::string FloatDigits(double magnitude, const Spec& spec) {
  const int64_t precision = spec.precision < 0 ? 6 : spec.precision;
  if (spec.type == '%') return PrintFloat(magnitude * 100, 'f', precision, spec.alternate) + "%";
  if (spec.type != '\0') {
    return PrintFloat(magnitude, spec.type == 'n' ? 'g' : spec.type, precision, spec.alternate);
  }
  if (spec.precision < 0 || !std::isfinite(magnitude)) {
    std::string repr = FloatRepr(magnitude);
    if (spec.alternate && CharAt(repr, 1) == 'e') repr.insert(1, ".");
    return repr;
  }
  // Like 'g', but a whole number gets ".0". That counts as a digit, so the exponent comes earlier.
  std::string digits =
      PrintFloat(magnitude, 'e', std::max<int64_t>(precision, 1) - 1, spec.alternate);
  const size_t e = digits.find('e');
  const int exponent = std::stoi(digits.substr(e + 1));
  if (exponent >= -4 && exponent < std::max<int64_t>(precision, 1) - 1) {
    digits = PrintFloat(magnitude, 'g', precision, spec.alternate);
    return digits.find('.') == std::string::npos ? digits + ".0" : digits;
  }
  size_t end = e;
  while (!spec.alternate && end > 1 && IsOneOf(digits[end - 1], "0.")) --end;
  return digits.erase(end, e - end);
}

// REQUIRES: `value` is an int, a bool, or a whole float with a decimal `type`.
std::string IntegerDigits(const Value& value, char type) {
  const std::string_view digits = value.long_digits();
  if (!digits.empty()) return std::string(digits.substr(digits.front() == '-' ? 1 : 0));
  if (!value.is_integral()) return fmt::format("{:.0f}", std::fabs(value.as_double()));
  const auto bits = static_cast<uint64_t>(value.as_int());
  const std::string format = IsOneOf(type, "xXob") ? fmt::format("{{:{}}}", type) : "{}";
  return fmt::format(fmt::runtime(format), value.as_int() < 0 ? 0 - bits : bits);
}

// `prefix`, then `text`, filled up to the width. The alignment '=' fills between the two.
StatusOr<TracedText> Aligned(Runtime& runtime, const std::string& prefix, const TracedText& text,
                             const Spec& spec) {
  const auto length = static_cast<int64_t>(prefix.size() + CodePointCount(text.view()));
  const int64_t missing = std::max(spec.width, length) - length;
  const TracedText fill(!spec.fill.empty() ? spec.fill : spec.zeros ? "0" : " ", false);
  TracedText out(prefix, false);
  if (spec.align == '=') {
    KV_ASSIGN_OR_RETURN(out, Padded(runtime, out, fill, 0, missing));
    out.Append(text);
    return out;
  }
  out.Append(text);
  const int64_t before = spec.align == '<' ? 0 : spec.align == '^' ? missing / 2 : missing;
  return Padded(runtime, out, fill, before, missing - before);
}

StatusOr<TracedText> FormatNumber(Runtime& runtime, const Value& value, bool as_float, Spec spec) {
  if (as_float && spec.precision > kMaxFloatPrecision) {
    return ResourceExhausted("a precision over {}", kMaxFloatPrecision);
  }
  if (!as_float && !value.is_integral() && IsOneOf(spec.type, "xXob")) {
    return InvalidArgument("the format '{}' needs an int of at most 64 bits", spec.type);
  }
  const size_t size =
      static_cast<size_t>(value.weight() + spec.width + std::max<int64_t>(spec.precision, 0));
  KV_RETURN_IF_ERROR(runtime.Spend(8 + static_cast<int64_t>(size / 4)));
  KV_RETURN_IF_ERROR(runtime.Allocate(size));
  const double number = value.as_double();
  const bool negative = as_float ? std::signbit(number) && !std::isnan(number) : number < 0;
  std::string prefix = negative ? "-" : spec.sign == '-' ? "" : std::string(1, spec.sign);
  std::string digits =
      as_float ? FloatDigits(std::fabs(number), spec) : IntegerDigits(value, spec.type);
  const bool other_base = IsOneOf(spec.type, "xXob");
  if (other_base && spec.alternate) prefix += {'0', spec.type};
  if (!as_float && spec.precision > static_cast<int64_t>(digits.size())) {
    digits.insert(0, static_cast<size_t>(spec.precision) - digits.size(), '0');
  }
  if (spec.align == '\0' && spec.zeros) spec.align = '=';
  if (spec.grouping != '\0') {
    const bool groups_zeros =
        spec.align == '=' && (spec.fill.empty() ? spec.zeros : spec.fill == "0");
    const int64_t min_size = groups_zeros ? spec.width - static_cast<int64_t>(prefix.size()) : 0;
    digits = Grouped(digits, spec.grouping, other_base ? 4 : 3,
                     static_cast<size_t>(std::max<int64_t>(min_size, 0)));
  }
  return Aligned(runtime, prefix, TracedText(std::move(digits), false), spec);
}

// str(), repr() or ascii() of `value`, for the conversions 's', 'r' and 'a'.
StatusOr<TracedText> Converted(Runtime& runtime, const Value& value, char conversion) {
  KV_ASSIGN_OR_RETURN(TracedText text, runtime.Text(value));
  if (conversion == 's') return text;
  KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(text.size())));
  KV_RETURN_IF_ERROR(runtime.Allocate(4 * text.size()));
  TracedText repr;
  AppendRepr(value, &repr);
  if (conversion == 'r') return repr;
  TracedText ascii;
  for (size_t i = 0; i < repr.size(); i += CharLength(repr.view(), i)) {
    const uint32_t c = CodePointAt(repr.view(), i);
    ascii.Append(c < 0x80 ? std::string(1, static_cast<char>(c)) : PythonEscape(c),
                 repr.TrustedAt(i));
  }
  return ascii;
}

StatusOr<TracedText> FormatText(Runtime& runtime, TracedText text, const Spec& spec) {
  if (spec.precision >= 0) {
    text = text.Slice(0, CharOffset(text.view(), static_cast<size_t>(spec.precision)));
  }
  return spec.width == 0 ? text : Aligned(runtime, "", text, spec);
}

StatusOr<TracedText> CharacterOf(const Value& value) {
  if (value.is(Kind::kString) && !value.view().empty() &&
      CharLength(value.view(), 0) == value.view().size()) {
    return value.text();
  }
  const int64_t c = value.is_integral() ? value.as_int() : -1;
  if (c < 0 || c > 0x10ffff || (c >= 0xd800 && c < 0xe000)) {
    return InvalidArgument("the format 'c' needs a character or its number");
  }
  std::string bytes;
  AppendUtf8(static_cast<uint32_t>(c), &bytes);
  return TracedText(std::move(bytes), false);
}

class PercentFormat {
 public:
  PercentFormat(Runtime* runtime, const TracedText* text, const Value* arguments)
      : runtime_(*runtime),
        text_(*text),
        format_(text->view()),
        arguments_(*arguments),
        is_tuple_(arguments->is_sequence(SequenceType::kTuple)) {}

  StatusOr<Value> Run() {
    TracedText out;
    while (at_ < format_.size()) {
      const size_t percent = std::min(format_.find('%', at_), format_.size());
      out.AppendSlice(text_, at_, percent);
      if (percent == format_.size()) break;
      at_ = percent + 1;
      if (Next('%')) {
        out.AppendSlice(text_, percent, percent + 1);
        continue;
      }
      KV_RETURN_IF_ERROR(runtime_.Spend(4));
      KV_ASSIGN_OR_RETURN(const TracedText item, ReadConversion());
      out.Append(item);
    }
    // What can be indexed by name may stay unused, undefined included.
    const bool may_stay = arguments_.is(Kind::kDict) || arguments_.is(Kind::kUndefined) ||
                          (arguments_.is(Kind::kSequence) && !is_tuple_);
    if (used_ < count() && !may_stay) {
      return InvalidArgument("not all arguments converted during string formatting");
    }
    return runtime_.String(std::move(out));
  }

 private:
  size_t count() const { return is_tuple_ ? arguments_.items().size() : 1; }

  bool Next(char expected) {
    if (CharAt(format_, at_) != expected) return false;
    ++at_;
    return true;
  }

  StatusOr<Value> NextArgument() {
    if (used_ == count()) return InvalidArgument("not enough arguments for format string");
    ++used_;
    return is_tuple_ ? arguments_.items()[used_ - 1] : arguments_;
  }

  StatusOr<Value> ReadNamedArgument() {
    const size_t close = format_.find(')', at_);
    if (close == std::string_view::npos || !arguments_.is(Kind::kDict)) {
      return InvalidArgument("%(name) needs a dict");
    }
    const std::string_view name = format_.substr(at_, close - at_);
    const Value* const found = arguments_.dict().Find(name);
    if (found == nullptr) return InvalidArgument("no key '{}'", name);
    at_ = close + 1;
    used_ = count();
    return *found;
  }

  // A width or a precision: digits, or * for the next argument.
  StatusOr<int64_t> ReadSize() {
    if (!Next('*')) return ReadNumber(format_, &at_);
    KV_ASSIGN_OR_RETURN(const Value size, NextArgument());
    if (!size.is_integral() || size.as_int() < -kMaxWidth || size.as_int() > kMaxWidth) {
      return InvalidArgument("* needs an int up to {}", kMaxWidth);
    }
    return size.as_int();
  }

  StatusOr<Spec> ReadSpec() {
    Spec spec;
    for (char c = CharAt(format_, at_); IsOneOf(c, "-0+ #"); c = CharAt(format_, ++at_)) {
      if (c == '-') spec.align = '<';
      if (c == '0') spec.zeros = true;
      if (c == '#') spec.alternate = true;
      if (c == '+' || (c == ' ' && spec.sign != '+')) spec.sign = c;
    }
    KV_ASSIGN_OR_RETURN(const int64_t width, ReadSize());
    if (width < 0) spec.align = '<';
    spec.width = std::abs(width);
    if (Next('.')) {
      KV_ASSIGN_OR_RETURN(spec.precision, ReadSize());
      spec.precision = std::max<int64_t>(spec.precision, 0);
    }
    if (IsOneOf(CharAt(format_, at_), "hlL")) ++at_;  // C's sizes, which Python ignores.
    spec.type = CharAt(format_, at_++);
    if (!IsOneOf(spec.type, "sracdiuoxXeEfFgG")) {
      return InvalidArgument("a format has no known conversion at byte {}", at_ - 1);
    }
    if (spec.align == '<' || IsOneOf(spec.type, "srac")) spec.zeros = false;
    return spec;
  }

  // Reads what follows a '%', and returns its text.
  StatusOr<TracedText> ReadConversion() {
    Value value;
    const bool named = Next('(');
    if (named) {
      KV_ASSIGN_OR_RETURN(value, ReadNamedArgument());
    }
    KV_ASSIGN_OR_RETURN(Spec spec, ReadSpec());
    if (!named) {
      KV_ASSIGN_OR_RETURN(value, NextArgument());
    }
    if (IsOneOf(spec.type, "srac")) {
      if (spec.type == 'c') spec.precision = -1;
      KV_ASSIGN_OR_RETURN(TracedText text, spec.type == 'c'
                                               ? CharacterOf(value)
                                               : Converted(runtime_, value, spec.type));
      return FormatText(runtime_, std::move(text), spec);
    }
    const bool as_float = IsOneOf(spec.type, "eEfFgG");
    if (!value.is_number() || (!as_float && !std::isfinite(value.as_double()))) {
      return InvalidArgument("%{} needs a number, not {}", spec.type, TypeName(value));
    }
    if (!as_float && value.is(Kind::kFloat) && value.long_digits().empty()) {
      value = Value::Float(std::trunc(value.as_double()));
    }
    return FormatNumber(runtime_, value, as_float, spec);
  }

  Runtime& runtime_;
  const TracedText& text_;
  const std::string_view format_;
  const Value& arguments_;
  const bool is_tuple_;
  size_t at_ = 0;
  size_t used_ = 0;  // Arguments.
};

// [[fill]align][sign][#][0][width][grouping][.precision][type]
StatusOr<Spec> ParseBraceSpec(std::string_view text) {
  Spec spec;
  size_t i = 0;
  const auto next = [&](std::string_view set) {
    return IsOneOf(CharAt(text, i), set) ? text[i++] : '\0';
  };
  if (!text.empty() && IsOneOf(CharAt(text, CharLength(text, 0)), "<>^=")) {
    i = CharLength(text, 0);
    spec.fill = text.substr(0, i);
  }
  spec.align = next("<>^=");
  if (const char sign = next("+- ")) spec.sign = sign;
  spec.alternate = next("#") != '\0';
  spec.zeros = spec.fill.empty() && next("0") != '\0';
  KV_ASSIGN_OR_RETURN(spec.width, ReadNumber(text, &i));
  spec.grouping = next(",_");
  if (next(".") != '\0') {
    KV_ASSIGN_OR_RETURN(spec.precision, ReadNumber(text, &i));
  }
  spec.type = next("scdnboxXeEfFgG%");
  const bool may_group = !IsOneOf(spec.type, spec.grouping == ',' ? "scnboxX" : "scn");
  if (i != text.size() || (spec.grouping != '\0' && !may_group)) {
    return InvalidArgument("bad format specification '{}'", text.substr(0, CharOffset(text, 100)));
  }
  return spec;
}

// Python's format(value, spec_text).
StatusOr<TracedText> FormatValue(Runtime& runtime, const Value& value, std::string_view spec_text) {
  if (spec_text.empty()) return runtime.Text(value);
  KV_ASSIGN_OR_RETURN(Spec spec, ParseBraceSpec(spec_text));
  const bool is_int = value.is_integral() || !value.long_digits().empty();
  const bool as_float = !is_int || IsOneOf(spec.type, "eEfFgG%");
  const bool plain = spec.sign == '-' && !spec.alternate && spec.grouping == '\0';
  if (value.is(Kind::kString) && (spec.type == '\0' || spec.type == 's') && plain &&
      spec.align != '=') {
    if (spec.align == '\0') spec.align = '<';
    KV_ASSIGN_OR_RETURN(TracedText text, runtime.Text(value));
    return FormatText(runtime, std::move(text), spec);
  }
  const bool fits = value.is_number() && spec.type != 's' &&
                    (as_float ? !IsOneOf(spec.type, "cdboxX") : spec.precision < 0);
  if (!fits || (spec.type == 'c' && !plain)) {
    return InvalidArgument("the format '{}' does not fit {}", spec_text, TypeName(value));
  }
  if (spec.type != 'c') return FormatNumber(runtime, value, as_float, spec);
  KV_ASSIGN_OR_RETURN(TracedText character, CharacterOf(value));
  return FormatText(runtime, std::move(character), spec);
}

class BraceFormat {
 public:
  BraceFormat(Runtime* runtime, const Arguments* arguments)
      : runtime_(*runtime), arguments_(*arguments) {}

  // Fields may stand in the specification of another, as in {:>{}}, but no deeper.
  StatusOr<TracedText> Expand(const TracedText& text, int depth) {
    const std::string_view format = text.view();
    KV_RETURN_IF_ERROR(runtime_.SpendOnChars(format.size()));
    TracedText out;
    for (size_t i = 0; i < format.size();) {
      const size_t brace = std::min(format.find_first_of("{}", i), format.size());
      out.AppendSlice(text, i, brace);
      if (brace == format.size()) break;
      if (CharAt(format, brace + 1) == format[brace]) {
        out.AppendSlice(text, brace, brace + 1);
        i = brace + 2;
        continue;
      }
      int open = format[brace] == '{' ? 1 : -1;
      for (i = brace + 1; i < format.size() && open > 0; ++i) {
        open += format[i] == '{' ? 1 : format[i] == '}' ? -1 : 0;
      }
      if (open != 0) return InvalidArgument("single '{}' in format string", format[brace]);
      if (depth > 1) return InvalidArgument("fields are nested too deep in format string");
      KV_ASSIGN_OR_RETURN(const TracedText item,
                          ExpandField(format.substr(brace + 1, i - brace - 2), depth));
      out.Append(item);
    }
    return out;
  }

 private:
  // name[!conversion][:specification]
  StatusOr<TracedText> ExpandField(std::string_view field, int depth) {
    KV_RETURN_IF_ERROR(runtime_.Spend(4 + static_cast<int64_t>(arguments_.named.size() / 8)));
    const size_t colon = std::min(field.find(':'), field.size());
    const size_t mark = std::min(field.find('!'), colon);
    KV_ASSIGN_OR_RETURN(Value value, Lookup(field.substr(0, mark)));
    if (mark < colon) {
      if (mark + 2 != colon || !IsOneOf(field[mark + 1], "sra")) {
        return InvalidArgument("bad conversion in '{{{}}}'", field);
      }
      KV_ASSIGN_OR_RETURN(TracedText text, Converted(runtime_, value, field[mark + 1]));
      value = Value::String(std::move(text));
    }
    const std::string spec(field.substr(std::min(colon + 1, field.size())));
    KV_ASSIGN_OR_RETURN(const TracedText expanded, Expand(TracedText(spec, false), depth + 1));
    return FormatValue(runtime_, value, expanded.view());
  }

  // An int for digits, otherwise the string.
  static Value KeyIn(std::string_view text) {
    size_t end = 0;
    const StatusOr<int64_t> index = ReadNumber(text, &end);
    return index.ok() && end > 0 && end == text.size() ? Value::Int(*index)
                                                       : Value::String(text, false);
  }

  // The value that "0.name[key]" names.
  StatusOr<Value> Lookup(std::string_view path) {
    size_t i = std::min(path.find_first_of(".["), path.size());
    const Value first = i == 0 ? Value::Int(next_++) : KeyIn(path.substr(0, i));
    const Value* argument = first.is(Kind::kString) ? arguments_.Named(first.view()) : nullptr;
    if (first.is(Kind::kInt) &&
        static_cast<size_t>(first.as_int()) < arguments_.positional.size()) {
      argument = &arguments_.positional[static_cast<size_t>(first.as_int())];
    }
    if (argument == nullptr) return InvalidArgument("nothing to put in '{{{}}}'", path);
    Value value = *argument;
    while (i < path.size()) {
      KV_RETURN_IF_ERROR(runtime_.Spend(2));
      const bool is_item = path[i] == '[';
      const size_t end = std::min(path.find_first_of(is_item ? "]" : ".[", i + 1), path.size());
      const std::string_view name = path.substr(i + 1, end - i - 1);
      if (name.empty() || (is_item ? end == path.size() : path[i] != '.')) {
        return InvalidArgument("bad field '{{{}}}'", path);
      }
      KV_ASSIGN_OR_RETURN(value, is_item ? GetItem(runtime_, value, KeyIn(name))
                                         : GetAttribute(runtime_, value, name));
      i = is_item ? end + 1 : end;
    }
    return value;
  }

  Runtime& runtime_;
  const Arguments& arguments_;
  int64_t next_ = 0;  // The argument for a field without a name.
};

}  // namespace

StatusOr<Value> FormatPercent(Runtime& runtime, const TracedText& text, const Value& arguments) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  return PercentFormat(&runtime, &text, &arguments).Run();
}

StatusOr<Value> FormatBraces(Runtime& runtime, const TracedText& text, const Arguments& arguments) {
  KV_ASSIGN_OR_RETURN(TracedText out, BraceFormat(&runtime, &arguments).Expand(text, 0));
  return runtime.String(std::move(out));
}

}  // namespace kvasir::jinja
