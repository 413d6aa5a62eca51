// The parts of Python's str that depend on Unicode: characters in UTF-8, white space, case.
//
// REQUIRES valid UTF-8 everywhere: templates, JSON and the strings of the vocabulary are validated
// or repaired where they enter, and the interpreter cuts between characters only. Case mappings
// equal Python's for every character of Unicode 14.
#ifndef KVASIR_TEXT_JINJA_UNICODE_H_
#define KVASIR_TEXT_JINJA_UNICODE_H_

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "text/utf8.h"

namespace kvasir::jinja {

// The character that starts at `offset`. REQUIRES: offset < text.size().
inline size_t CharLength(std::string_view text, size_t offset) {
  return static_cast<uint8_t>(text[offset]) < 0x80 ? 1 : DecodeUtf8(text, offset).length;
}
inline uint32_t CodePointAt(std::string_view text, size_t offset) {
  const auto first = static_cast<uint8_t>(text[offset]);
  return first < 0x80 ? first : DecodeUtf8(text, offset).code_point;
}
size_t CodePointCount(std::string_view text);
// Byte offset of the character `index`, or text.size() if there are not so many.
size_t CharOffset(std::string_view text, size_t index);
// Byte offset of each character, and text.size() at the end: [CodePointCount + 1].
std::vector<size_t> CharOffsets(std::string_view text);

// Python's str.isspace() and the line ends of str.splitlines().
bool IsSpace(uint32_t code_point);
bool IsLineEnd(uint32_t code_point);
bool IsAlpha(uint32_t code_point);
// Each of these three includes the one before it: 7, then U+00B2, then U+00BD.
bool IsDecimal(uint32_t code_point);
bool IsDigit(uint32_t code_point);
bool IsNumeric(uint32_t code_point);
// The value of a decimal digit of any script, or -1.
int DecimalValue(uint32_t code_point);
bool IsUpper(uint32_t code_point);
bool IsLower(uint32_t code_point);
bool IsTitlecase(uint32_t code_point);  // A digraph such as U+01C5.
// Characters of Python's names.
bool StartsIdentifier(uint32_t code_point);
bool ContinuesIdentifier(uint32_t code_point);
// Letters that have a case, and other characters that have one (circled letters, Roman numbers).
bool IsCased(uint32_t code_point);
// Characters that case conversion ignores: accents, apostrophes, full stops ...
bool IsCaseIgnorable(uint32_t code_point);
// Whether Python's repr() prints the character as it is.
bool IsPrintable(uint32_t code_point);
// How it prints the others: \x7f, \u200b or \U000e0001.
std::string PythonEscape(uint32_t code_point);

// Python's str.upper(), lower() and title() of one character, which may become several.
std::string ToUpper(uint32_t code_point);
std::string ToLower(uint32_t code_point);
std::string ToTitle(uint32_t code_point);
std::string ToFolded(uint32_t code_point);  // str.casefold().

// Byte offsets of `text` without leading and trailing white space.
size_t SkipSpaces(std::string_view text, size_t begin);
size_t DropTrailingSpaces(std::string_view text, size_t begin, size_t end);

}  // namespace kvasir::jinja

#endif  // KVASIR_TEXT_JINJA_UNICODE_H_
