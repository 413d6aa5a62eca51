#include "text/go_template/printf.h"

#include <fmt/format.h>
#include <utf8proc.h>

#include <algorithm>
#include <cstdlib>
#include <optional>
#include <string>
#include <string_view>

#include "text/utf8.h"

namespace kvasir::go {
namespace {

constexpr int64_t kMaxVerbWidth = 1'000'000;

struct Verb {
  char letter = 0;
  bool pads_right = false;
  bool pads_with_zeros = false;
  size_t width = 0;
  std::optional<size_t> precision;
};

// Reads what follows a '%', and moves `at` behind it. A '*' takes the first of `arguments`.
StatusOr<Verb> ReadVerb(std::string_view format, size_t* at, std::span<const Value>* arguments) {
  const size_t begin = *at;
  const auto takes = [&](char c) {
    const bool is_next = *at < format.size() && format[*at] == c;
    *at += is_next ? 1 : 0;
    return is_next;
  };
  const auto number = [&] {
    int64_t value = 0;
    if (!arguments->empty() && arguments->front().is(Kind::kInt) && takes('*')) {
      value = std::clamp(arguments->front().as_int(), -kMaxVerbWidth, kMaxVerbWidth);
      *arguments = arguments->subspan(1);
      return value;
    }
    for (; *at < format.size() && format[*at] >= '0' && format[*at] <= '9'; ++*at) {
      value = std::min(10 * value + (format[*at] - '0'), kMaxVerbWidth);
    }
    return value;
  };
  Verb verb;
  verb.pads_right = takes('-');
  const bool has_zero = takes('0');
  const int64_t width = number();
  verb.pads_right |= width < 0;
  verb.pads_with_zeros = has_zero && !verb.pads_right;
  verb.width = static_cast<size_t>(std::abs(width));
  if (const int64_t precision = takes('.') ? number() : -1; precision >= 0) {
    verb.precision = static_cast<size_t>(precision);
  }
  for (const char letter : std::string_view("vsqdxcftT%")) {
    verb.letter = letter;
    if (takes(letter)) return verb;
  }
  const size_t shown = std::min<size_t>(*at + 1 - begin, 16);
  return InvalidArgument("'%{}' is not supported", RepairUtf8(format.substr(begin, shown)));
}

// A string literal of Go.
std::string Quoted(std::string_view text) {
  constexpr std::string_view kEscaped = "\"\\\a\b\f\n\r\t\v", kLetters = "\"\\abfnrtv";
  std::string quoted = "\"";
  for (size_t at = 0; at < text.size();) {
    const Utf8Char next = DecodeUtf8(text, at);
    const uint32_t c = next.code_point;
    const utf8proc_category_t category = utf8proc_category(static_cast<int32_t>(c));
    if (const size_t letter = kEscaped.find(text[at]); letter != std::string_view::npos) {
      quoted += {'\\', kLetters[letter]};
    } else if (!next.valid || c < ' ' || c == 0x7f) {
      quoted += fmt::format("\\x{:02x}", static_cast<uint8_t>(text[at]));
    } else if (c == ' ' || (category >= UTF8PROC_CATEGORY_LU && category <= UTF8PROC_CATEGORY_SO)) {
      quoted += text.substr(at, next.length);
    } else {
      quoted += c > 0xffff ? fmt::format("\\U{:08x}", c) : fmt::format("\\u{:04x}", c);
    }
    at += next.valid ? next.length : 1;
  }
  return quoted + '"';
}

// The size of the first `*count` characters. Lowers `*count` by their number.
size_t SkipCharacters(std::string_view text, size_t* count) {
  size_t at = 0;
  for (; *count > 0 && at < text.size(); --*count) at += DecodeUtf8(text, at).length;
  return at;
}

// "int=3", as Go describes an argument that does not fit.
Status AppendDescribed(Runtime& runtime, const Value& value, TracedText* out) {
  if (!value.is(Kind::kNil)) out->Append(fmt::format("{}=", TypeName(value)), /*trusted=*/false);
  return AppendText(runtime, value, out);
}

// nullopt if the verb does not apply to this type.
std::optional<std::string> ConvertedText(const Verb& verb, const Value& value) {
  if (verb.letter == 'T') return std::string(TypeName(value));
  if (value.is(Kind::kString)) {
    const std::string_view text = value.text().view();
    if (verb.letter == 'q') return Quoted(text);
    if (verb.letter != 'x') return std::nullopt;
    std::string digits;
    for (const char c : text) digits += fmt::format("{:02x}", static_cast<uint8_t>(c));
    return digits;
  }
  if (value.is(Kind::kFloat) && verb.letter == 'f') {
    return fmt::format("{:.{}f}", value.as_float(), verb.precision.value_or(6));
  }
  if (!value.is(Kind::kInt)) return std::nullopt;
  const int64_t number = value.as_int();
  if (verb.letter == 'd') return fmt::to_string(number);
  if (verb.letter == 'x') return fmt::format("{:x}", number);
  if (verb.letter != 'c') return std::nullopt;
  const bool is_valid = number >= 0 && number <= 0x10ffff && (number < 0xd800 || number > 0xdfff);
  std::string character;
  AppendUtf8(is_valid ? static_cast<uint32_t>(number) : kReplacementCharacter, &character);
  return character;
}

Status AppendPadded(Runtime& runtime, const Verb& verb, bool is_number, const TracedText& text,
                    TracedText* out) {
  size_t lacking = verb.width;
  SkipCharacters(text.view(), &lacking);
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(verb.width));
  const std::string padding(lacking, verb.pads_with_zeros ? '0' : ' ');
  const size_t sign = is_number && verb.pads_with_zeros && text.view().starts_with('-') ? 1 : 0;
  const size_t at = verb.pads_right ? text.size() : sign;
  out->AppendSlice(text, 0, at);
  out->Append(padding, /*trusted=*/false);
  out->AppendSlice(text, at, text.size());
  return runtime.CheckOutput(out->size());
}

Status AppendFormatted(Runtime& runtime, const Verb& verb, const Value& value, TracedText* out) {
  const bool is_string = value.is(Kind::kString);
  const bool is_plain = verb.letter == 'v' || (verb.letter == 't' && value.is(Kind::kBool)) ||
                        (verb.letter == 's' && (is_string || value.is_container()));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(verb.precision.value_or(0)));
  if (is_string && !is_plain) KV_RETURN_IF_ERROR(runtime.Spend(std::ssize(value.text().view())));
  TracedText text;
  if (is_plain) {
    KV_RETURN_IF_ERROR(AppendText(runtime, value, &text));
    if (std::optional<size_t> kept = verb.precision; kept.has_value() && is_string) {
      text = text.Slice(0, SkipCharacters(text.view(), &*kept));
    }
  } else if (const std::optional<std::string> converted = ConvertedText(verb, value)) {
    text.Append(*converted, /*trusted=*/false);
  } else if (value.is_container()) {
    return InvalidArgument("'%{}' is not supported for {}", verb.letter, TypeName(value));
  } else {
    text.Append(fmt::format("%!{}(", verb.letter), /*trusted=*/false);
    KV_RETURN_IF_ERROR(AppendDescribed(runtime, value, &text));
    text.Append(")", /*trusted=*/false);
  }
  return AppendPadded(runtime, verb, !is_string, text, out);
}

}  // namespace

StatusOr<TracedText> Printf(Runtime& runtime, const TracedText& format,
                            std::span<const Value> arguments) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(format.size()));
  TracedText out;
  for (size_t at = 0; at < format.size();) {
    const size_t mark = std::min(format.view().find('%', at), format.size());
    out.AppendSlice(format, at, mark);
    if (mark == format.size()) break;
    at = mark + 1;
    KV_ASSIGN_OR_RETURN(const Verb verb, ReadVerb(format.view(), &at, &arguments));
    KV_RETURN_IF_ERROR(runtime.Spend(2));
    if (verb.letter == '%') {
      out.AppendSlice(format, at - 1, at);
    } else if (arguments.empty()) {
      out.Append(fmt::format("%!{}(MISSING)", verb.letter), /*trusted=*/false);
    } else {
      KV_RETURN_IF_ERROR(AppendFormatted(runtime, verb, arguments.front(), &out));
      arguments = arguments.subspan(1);
    }
  }
  for (size_t i = 0; i < arguments.size(); ++i) {
    out.Append(i == 0 ? "%!(EXTRA " : ", ", /*trusted=*/false);
    KV_RETURN_IF_ERROR(AppendDescribed(runtime, arguments[i], &out));
  }
  if (!arguments.empty()) out.Append(")", /*trusted=*/false);
  return out;
}

}  // namespace kvasir::go
