#include "base/json_escapes.h"

#include <charconv>
#include <cstdint>

namespace kvasir {
namespace {

constexpr std::string_view kReplacementEscape = "\\ufffd";
constexpr size_t kEscapeBytes = kReplacementEscape.size();

enum class Surrogate : uint8_t { kNone, kHigh, kLow };

// The half of a pair whose escape begins `text`.
Surrogate SurrogateAt(std::string_view text) {
  if (text.size() < kEscapeBytes || !text.starts_with("\\u")) return Surrogate::kNone;
  uint16_t unit = 0;  // Fewer than four digits make no surrogate.
  std::from_chars(text.data() + 2, text.data() + kEscapeBytes, unit, 16);
  if (unit < 0xD800 || unit > 0xDFFF) return Surrogate::kNone;
  return unit < 0xDC00 ? Surrogate::kHigh : Surrogate::kLow;
}

}  // namespace

std::string_view RepairSurrogates(std::string_view json, std::string* storage) {
  bool repaired = false;
  // Each step passes the escaped character too, which may be another backslash.
  for (size_t at = 0; (at = json.find('\\', at)) != std::string_view::npos; at += 2) {
    const Surrogate half = SurrogateAt(json.substr(at));
    if (half == Surrogate::kNone) continue;
    if (half == Surrogate::kHigh &&
        SurrogateAt(json.substr(at + kEscapeBytes)) == Surrogate::kLow) {
      at += kEscapeBytes;
      continue;
    }
    if (!repaired) *storage = json;
    repaired = true;
    storage->replace(at, kEscapeBytes, kReplacementEscape);
  }
  return repaired ? *storage : json;
}

}  // namespace kvasir
