// Small functions of ASCII text that several modules need. Most are Abseil's, whose string_view is
// not the standard one on Debian. Returned views point into `text`. Thread: pure functions.
#ifndef KVASIR_BASE_STRINGS_H_
#define KVASIR_BASE_STRINGS_H_

#include <charconv>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace kvasir {

// The number that all of `text` spells; nullopt if there is none, or it does not fit the type. Blanks
// and '+' are refused. `format` is the optional last argument of std::from_chars, such as a base.
template <typename Number>
std::optional<Number> ParseNumber(std::string_view text, auto... format) {
  Number number{};
  const char* const end = text.data() + text.size();
  const auto [stop, error] = std::from_chars(text.data(), end, number, format...);
  if (error != std::errc() || stop != end) return std::nullopt;
  return number;
}

bool IsAscii(std::string_view text);
std::string LowerCase(std::string_view text);
std::string UpperCase(std::string_view text);
bool EqualsIgnoreCase(std::string_view a, std::string_view b);
bool StartsWithIgnoreCase(std::string_view text, std::string_view start);

// Only the letters and digits, in lower case. It makes "max_length" and "maxLength" equal.
std::string BareName(std::string_view name);

// These remove spaces, tabs and line ends.
std::string_view TrimLeft(std::string_view text);
std::string_view TrimRight(std::string_view text);
std::string_view Trim(std::string_view text);

std::string ReplaceAll(std::string_view text, std::string_view from, std::string_view to);

// Replaces "%40" by "@", and so on. A '%' without two hexadecimal digits stays.
std::string PercentDecoded(std::string_view text);
bool HasMalformedPercentCode(std::string_view text);

// A text with n separators has n + 1 parts, so an empty text has one.
std::vector<std::string_view> SplitList(std::string_view text, char separator = ',');
// Splits at each of the `separators`, and leaves out empty parts.
std::vector<std::string_view> SplitWords(std::string_view text, const char* separators);

// The items' texts with `separator` between them. `text_of` is a function or a pointer to a member.
template <typename Items, typename TextOf = std::identity>
std::string JoinTexts(const Items& items, std::string_view separator, TextOf text_of = {}) {
  std::string joined;
  for (const auto& item : items) {
    if (!joined.empty()) joined += separator;
    joined += std::invoke(text_of, item);
  }
  return joined;
}

}  // namespace kvasir

#endif  // KVASIR_BASE_STRINGS_H_
