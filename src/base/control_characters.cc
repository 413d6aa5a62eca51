#include "base/control_characters.h"

#include <fmt/format.h>

#include <bit>

namespace kvasir {

bool TakenCharacter::is_control() const {
  const auto in = [c = code_point](uint32_t low, uint32_t high) { return low <= c && c <= high; };
  return in(0, 0x1F) || in(0x7F, 0x9F) || in(0x2028, 0x202E) || in(0x2066, 0x2069);
}

TakenCharacter TakeCharacter(std::string_view* text) {
  const auto byte = [text](size_t at) { return static_cast<uint8_t>((*text)[at]); };
  const auto length = static_cast<size_t>(std::countl_one(byte(0)));
  bool is_sequence = length >= 2 && length <= 4 && length <= text->size();
  uint32_t code_point = byte(0) & (0x7FU >> length);
  for (size_t at = 1; is_sequence && at < length; ++at) {
    is_sequence = (byte(at) & 0xC0) == 0x80;
    code_point = code_point << 6 | (byte(at) & 0x3FU);
  }
  const TakenCharacter taken = {text->substr(0, is_sequence ? length : 1),
                                is_sequence ? code_point : byte(0)};
  text->remove_prefix(taken.bytes.size());
  return taken;
}

std::string WithEscapedControls(std::string_view text) {
  std::string escaped;
  while (!text.empty()) {
    const TakenCharacter c = TakeCharacter(&text);
    escaped += c.is_control() ? fmt::format("\\u{:04x}", c.code_point) : std::string(c.bytes);
  }
  return escaped;
}

}  // namespace kvasir
