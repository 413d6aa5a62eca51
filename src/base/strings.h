// Small conversions of ASCII text that several modules need. Thread: pure functions.
#ifndef KVASIR_BASE_STRINGS_H_
#define KVASIR_BASE_STRINGS_H_

#include <cctype>
#include <charconv>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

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

inline std::string LowerCase(std::string_view text) {
  std::string lower(text);
  for (char& c : lower) c = static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
  return lower;
}

// Only the letters and digits, in lower case. It makes "max_length" and "maxLength" equal.
inline std::string BareName(std::string_view name) {
  std::string bare = LowerCase(name);
  std::erase_if(bare, [](unsigned char c) { return std::isalnum(c) == 0; });
  return bare;
}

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
