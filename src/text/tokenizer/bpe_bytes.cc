#include "text/tokenizer/bpe_bytes.h"

#include "text/utf8.h"

namespace kvasir {
namespace {

// The bytes that do not spell themselves are 00 to 20, 7F to A0, and AD.
uint32_t SpellingOfByte(uint8_t byte) {
  if (byte <= 0x20) return byte + 0x100;
  if (byte >= 0x7F && byte <= 0xA0) return byte + 0xA2;
  return byte == 0xAD ? 0x143 : byte;
}

}  // namespace

std::string BpeTextOfByte(uint8_t byte) {
  std::string text;
  AppendUtf8(SpellingOfByte(byte), &text);
  return text;
}

bool AppendBytesOfBpeText(std::string_view text, std::string* out) {
  const size_t before = out->size();
  for (size_t i = 0; i < text.size();) {
    const Utf8Char character = DecodeUtf8(text, i);
    const uint32_t c = character.code_point;
    const auto byte = static_cast<uint8_t>(c <= 0x120 ? c : c == 0x143 ? 0xAD : c - 0xA2);
    if (SpellingOfByte(byte) != c) {
      out->resize(before);
      return false;
    }
    out->push_back(static_cast<char>(byte));
    i += character.length;
  }
  return true;
}

}  // namespace kvasir
