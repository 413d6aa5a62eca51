#include "base/strings.h"

#include <absl/strings/ascii.h>
#include <absl/strings/match.h>
#include <absl/strings/str_replace.h>
#include <absl/strings/str_split.h>

#include <algorithm>
#include <cstdint>
#include <cstring>

namespace kvasir {
namespace {

// Abseil would also remove \v and \f, which are no white space in JSON or in a model's answer.
constexpr std::string_view kTrimmedBytes = " \t\r\n";

absl::string_view AbslView(std::string_view text) { return {text.data(), text.size()}; }

std::vector<std::string_view> StandardViews(const auto& parts) {
  std::vector<std::string_view> views;
  for (const absl::string_view part : parts) views.emplace_back(part.data(), part.size());
  return views;
}

// The byte of the percent code that begins at `at`.
std::optional<uint8_t> PercentCodeAt(std::string_view text, size_t at) {
  if (text[at] != '%' || at + 2 >= text.size()) return std::nullopt;
  return ParseNumber<uint8_t>(text.substr(at + 1, 2), 16);
}

}  // namespace

bool IsAscii(std::string_view text) {
  uint64_t bits = 0;
  for (; text.size() >= sizeof(bits); text.remove_prefix(sizeof(bits))) {
    uint64_t word = 0;
    std::memcpy(&word, text.data(), sizeof(word));
    bits |= word;
  }
  for (const char c : text) bits |= static_cast<uint8_t>(c);
  return (bits & 0x8080808080808080) == 0;
}

std::string LowerCase(std::string_view text) { return absl::AsciiStrToLower(AbslView(text)); }
std::string UpperCase(std::string_view text) { return absl::AsciiStrToUpper(AbslView(text)); }

bool EqualsIgnoreCase(std::string_view a, std::string_view b) {
  return absl::EqualsIgnoreCase(AbslView(a), AbslView(b));
}

bool StartsWithIgnoreCase(std::string_view text, std::string_view start) {
  return absl::StartsWithIgnoreCase(AbslView(text), AbslView(start));
}

std::string BareName(std::string_view name) {
  std::string bare = LowerCase(name);
  std::erase_if(bare, [](unsigned char c) { return !absl::ascii_isalnum(c); });
  return bare;
}

std::string_view TrimLeft(std::string_view text) {
  return text.substr(std::min(text.find_first_not_of(kTrimmedBytes), text.size()));
}

std::string_view TrimRight(std::string_view text) {
  return text.substr(0, text.find_last_not_of(kTrimmedBytes) + 1);
}

std::string_view Trim(std::string_view text) { return TrimLeft(TrimRight(text)); }

std::string ReplaceAll(std::string_view text, std::string_view from, std::string_view to) {
  return absl::StrReplaceAll(AbslView(text), {{AbslView(from), AbslView(to)}});
}

std::string PercentDecoded(std::string_view text) {
  std::string decoded;
  decoded.reserve(text.size());
  for (size_t at = 0; at < text.size();) {
    const std::optional<uint8_t> byte = PercentCodeAt(text, at);
    decoded += byte.has_value() ? static_cast<char>(*byte) : text[at];
    at += byte.has_value() ? 3 : 1;
  }
  return decoded;
}

bool HasMalformedPercentCode(std::string_view text) {
  for (size_t at = 0; at < text.size(); ++at) {
    if (text[at] == '%' && !PercentCodeAt(text, at).has_value()) return true;
  }
  return false;
}

std::vector<std::string_view> SplitList(std::string_view text, char separator) {
  if (text.empty()) return {text};  // To Abseil, a view with a null pointer has no part.
  return StandardViews(absl::StrSplit(AbslView(text), separator));
}

std::vector<std::string_view> SplitWords(std::string_view text, const char* separators) {
  return StandardViews(
      absl::StrSplit(AbslView(text), absl::ByAnyChar(separators), absl::SkipEmpty()));
}

}  // namespace kvasir
