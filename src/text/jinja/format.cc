// Python's two ways to format, as far as chat templates use them.
#include <fmt/format.h>

#include <algorithm>
#include <cmath>

#include "text/jinja/strings.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

// What stands in %-8s or %+07.2f.
struct Spec {
  bool left = false;
  bool zeros = false;
  std::string sign;  // The prefix of numbers that are not negative: "", "+" or " ".
  size_t width = 0;
  int precision = -1;  // -1: not given.
  char type = 's';
};

// Reads the conversion that begins at *i, after the '%', and moves *i past it.
StatusOr<Spec> ParseSpec(std::string_view text, size_t* i) {
  Spec spec;
  const auto at = [&] { return *i < text.size() ? text[*i] : '\0'; };
  for (;; ++*i) {
    if (at() == '-') {
      spec.left = true;
    } else if (at() == '0') {
      spec.zeros = true;
    } else if (at() == '+' || (at() == ' ' && spec.sign.empty())) {
      spec.sign = at();
    } else {
      break;
    }
  }
  const auto read_number = [&] {
    size_t number = 0;
    for (; at() >= '0' && at() <= '9' && number < 10'000; ++*i) {
      number = number * 10 + static_cast<size_t>(at() - '0');
    }
    return number;
  };
  spec.width = read_number();
  if (at() == '.') {
    ++*i;
    spec.precision = static_cast<int>(read_number());
  }
  spec.type = at();
  ++*i;
  if (spec.type == '\0' || std::string_view("sdif%").find(spec.type) == std::string_view::npos) {
    return InvalidArgument("a format may have %s, %d, %i, %f and %%, no other conversion");
  }
  if (spec.width >= 10'000 || spec.precision > 400) return InvalidArgument("too wide a format");
  return spec;
}

StatusOr<std::string> FormatNumber(const Value& value, const Spec& spec) {
  if (!value.is_number()) {
    return InvalidArgument("%{} needs a number, not {}", spec.type, TypeName(value));
  }
  std::string digits(value.long_digits());
  if (spec.type == 'f') {
    digits = fmt::format("{:.{}f}", value.as_double(), spec.precision < 0 ? 6 : spec.precision);
  } else if (digits.empty()) {
    digits = fmt::format("{:.0f}", std::trunc(value.as_double()));
    if (value.is_integral()) digits = fmt::format("{}", value.as_int());
  }
  std::string_view magnitude = digits;
  std::string_view sign = spec.sign;
  if (magnitude[0] == '-') {
    sign = "-";
    magnitude.remove_prefix(1);
  }
  const size_t length = sign.size() + magnitude.size();
  const size_t zeros = spec.zeros && !spec.left ? std::max(spec.width, length) - length : 0;
  return fmt::format("{}{}{}", sign, std::string(zeros, '0'), magnitude);
}

StatusOr<TracedText> FormatItem(Runtime& runtime, const Value& value, const Spec& spec) {
  KV_RETURN_IF_ERROR(runtime.Allocate(spec.width));
  TracedText text;
  if (spec.type == 's') {
    KV_ASSIGN_OR_RETURN(text, runtime.Text(value));
    if (spec.precision >= 0) {
      const std::vector<size_t> offsets = CharOffsets(text.view());
      text =
          text.Slice(0, offsets[std::min(offsets.size() - 1, static_cast<size_t>(spec.precision))]);
    }
  } else {
    KV_ASSIGN_OR_RETURN(std::string number, FormatNumber(value, spec));
    text = TracedText(std::move(number), false);
  }
  const size_t length = CodePointCount(text.view());
  if (length >= spec.width) return text;
  const std::string blanks(spec.width - length, ' ');
  TracedText padded;
  if (!spec.left) padded.Append(blanks, false);
  padded.Append(text);
  if (spec.left) padded.Append(blanks, false);
  return padded;
}

}  // namespace

StatusOr<Value> FormatPercent(Runtime& runtime, const TracedText& text, const Value& arguments) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  const bool is_tuple = arguments.is_sequence(SequenceType::kTuple);
  const ValueList values = is_tuple ? arguments.items() : ValueList{arguments};
  const std::string_view format = text.view();
  TracedText out;
  size_t used = 0;
  for (size_t i = 0; i < format.size();) {
    const size_t percent = std::min(format.find('%', i), format.size());
    out.AppendSlice(text, i, percent);
    i = percent + 1;
    if (percent == format.size()) break;
    KV_ASSIGN_OR_RETURN(const Spec spec, ParseSpec(format, &i));
    if (spec.type == '%') {
      out.Append("%", text.TrustedAt(percent));
      continue;
    }
    if (used == values.size()) return InvalidArgument("not enough arguments for format string");
    KV_RETURN_IF_ERROR(runtime.Spend(4));
    KV_ASSIGN_OR_RETURN(const TracedText item, FormatItem(runtime, values[used++], spec));
    out.Append(item);
  }
  // What can be indexed by name may stay unused, undefined included.
  const bool may_stay = arguments.is(Kind::kDict) || arguments.is(Kind::kUndefined) ||
                        (arguments.is(Kind::kSequence) && !is_tuple);
  if (used < values.size() && !may_stay) {
    return InvalidArgument("not all arguments converted during string formatting");
  }
  return runtime.String(std::move(out));
}

StatusOr<Value> FormatBraces(Runtime& runtime, const TracedText& text, const Arguments& arguments) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  const std::string_view format = text.view();
  TracedText out;
  size_t next = 0;
  for (size_t i = 0; i < format.size();) {
    const size_t brace = std::min(format.find_first_of("{}", i), format.size());
    out.AppendSlice(text, i, brace);
    if (brace == format.size()) break;
    if (brace + 1 < format.size() && format[brace + 1] == format[brace]) {
      out.AppendSlice(text, brace, brace + 1);
      i = brace + 2;
      continue;
    }
    const size_t close = format.find('}', brace);
    if (format[brace] == '}' || close == format.npos) {
      return InvalidArgument("single '{}' in format string", format[brace]);
    }
    const std::string_view field = format.substr(brace + 1, close - brace - 1);
    const Value* value = arguments.Named(field);
    if (field.find_first_not_of("0123456789") == field.npos && field.size() < 10) {
      const size_t index = field.empty() ? next++ : std::stoul(std::string(field));
      if (index < arguments.positional.size()) value = &arguments.positional[index];
    }
    if (value == nullptr) {
      return InvalidArgument(
          "nothing to put in '{{{}}}'; only {{}}, {{0}} and {{name}} are supported", field);
    }
    KV_RETURN_IF_ERROR(runtime.Spend(4));
    KV_ASSIGN_OR_RETURN(const TracedText item, runtime.Text(*value));
    out.Append(item);
    i = close + 1;
  }
  return runtime.String(std::move(out));
}

}  // namespace kvasir::jinja
