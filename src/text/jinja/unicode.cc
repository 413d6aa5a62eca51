#include "text/jinja/unicode.h"

#include <fmt/core.h>
#include <utf8proc.h>

#include <algorithm>
#include <iterator>

namespace kvasir::jinja {
namespace {

bool IsContinuation(char c) { return (static_cast<unsigned char>(c) & 0xc0) == 0x80; }

std::string Encode(uint32_t code_point) {
  std::string out;
  AppendUtf8(code_point, &out);
  return out;
}

utf8proc_category_t Category(uint32_t code_point) {
  return utf8proc_category(static_cast<utf8proc_int32_t>(code_point));
}

// The letters of a character that has no capital of its own, such as U+00DF or a ligature: its full
// case folding. For any other character, the character itself.
std::vector<utf8proc_int32_t> Expanded(uint32_t code_point) {
  const auto c = static_cast<utf8proc_int32_t>(code_point);
  utf8proc_int32_t folded[8];
  int boundary = 0;
  const auto count = utf8proc_decompose_char(c, folded, 8, UTF8PROC_CASEFOLD, &boundary);
  if (count < 2 || count > 8 || Category(code_point) == UTF8PROC_CATEGORY_LU) return {c};
  return {folded, folded + count};
}

}  // namespace

size_t CodePointCount(std::string_view text) {
  return text.size() - static_cast<size_t>(std::count_if(text.begin(), text.end(), IsContinuation));
}

size_t CharOffset(std::string_view text, size_t index) {
  size_t offset = 0;
  for (; index > 0 && offset < text.size(); --index) offset += CharLength(text, offset);
  return offset;
}

std::vector<size_t> CharOffsets(std::string_view text) {
  std::vector<size_t> offsets;
  offsets.reserve(text.size() + 1);
  for (size_t i = 0; i < text.size(); i += CharLength(text, i)) offsets.push_back(i);
  offsets.push_back(text.size());
  return offsets;
}

bool IsSpace(uint32_t c) {
  if (c < 0x80) return (c >= 9 && c <= 13) || (c >= 0x1c && c <= 0x20);
  return c == 0x85 || c == 0xa0 || c == 0x1680 || (c >= 0x2000 && c <= 0x200a) || c == 0x2028 ||
         c == 0x2029 || c == 0x202f || c == 0x205f || c == 0x3000;
}

bool IsLineEnd(uint32_t c) {
  return (c >= 10 && c <= 13) || (c >= 0x1c && c <= 0x1e) || c == 0x85 || c == 0x2028 ||
         c == 0x2029;
}

bool IsAlpha(uint32_t c) {
  const auto category = Category(c);
  return category >= UTF8PROC_CATEGORY_LU && category <= UTF8PROC_CATEGORY_LO;
}

bool IsCaseIgnorable(uint32_t c) {
  switch (Category(c)) {
    case UTF8PROC_CATEGORY_MN:
    case UTF8PROC_CATEGORY_ME:
    case UTF8PROC_CATEGORY_CF:
    case UTF8PROC_CATEGORY_LM:
    case UTF8PROC_CATEGORY_SK:
      return true;
    default:
      break;
  }
  // Punctuation inside words (Word_Break MidLetter, MidNumLet, Single_Quote).
  static constexpr uint32_t kInside[] = {0x27,   0x2e,   0x3a,   0xb7,   0x387,  0x55f,
                                         0x5f4,  0x2018, 0x2019, 0x2024, 0x2027, 0xfe13,
                                         0xfe52, 0xfe55, 0xff07, 0xff0e, 0xff1a};
  return std::binary_search(std::begin(kInside), std::end(kInside), c);
}

bool IsPrintable(uint32_t c) {
  if (c == ' ') return true;
  switch (Category(c)) {
    case UTF8PROC_CATEGORY_CN:
    case UTF8PROC_CATEGORY_CC:
    case UTF8PROC_CATEGORY_CF:
    case UTF8PROC_CATEGORY_CS:
    case UTF8PROC_CATEGORY_CO:
    case UTF8PROC_CATEGORY_ZS:
    case UTF8PROC_CATEGORY_ZL:
    case UTF8PROC_CATEGORY_ZP:
      return false;
    default:
      return true;
  }
}

std::string PythonEscape(uint32_t c) {
  if (c < 0x100) return fmt::format("\\x{:02x}", c);
  return c < 0x10000 ? fmt::format("\\u{:04x}", c) : fmt::format("\\U{:08x}", c);
}

std::string ToUpper(uint32_t c) {
  if (c < 0x80)
    return Encode(static_cast<uint32_t>(utf8proc_toupper(static_cast<utf8proc_int32_t>(c))));
  std::string out;
  for (const utf8proc_int32_t folded : Expanded(c)) {
    AppendUtf8(static_cast<uint32_t>(utf8proc_toupper(folded)), &out);
  }
  return out;
}

std::string ToLower(uint32_t c) {
  if (c == 0x130) return "i\xcc\x87";
  return Encode(static_cast<uint32_t>(utf8proc_tolower(static_cast<utf8proc_int32_t>(c))));
}

std::string ToTitle(uint32_t c) {
  if (c < 0x80 || c == 0x149) return ToUpper(c);
  const auto title = utf8proc_totitle(static_cast<utf8proc_int32_t>(c));
  const std::vector<utf8proc_int32_t> expanded = Expanded(c);
  // One character if there is one, such as U+1F88; but U+00DF becomes Ss.
  if (expanded.size() == 1 || Category(c) == UTF8PROC_CATEGORY_LT ||
      (c != 0xdf && title != static_cast<utf8proc_int32_t>(c))) {
    return Encode(static_cast<uint32_t>(title));
  }
  std::string out = Encode(static_cast<uint32_t>(utf8proc_totitle(expanded[0])));
  for (size_t i = 1; i < expanded.size(); ++i) {
    // A small iota after a capital letter is written below it.
    AppendUtf8(expanded[i] == 0x3b9 ? 0x345 : static_cast<uint32_t>(expanded[i]), &out);
  }
  return out;
}

std::string ToFolded(uint32_t c) {
  utf8proc_int32_t folded[8];
  int boundary = 0;
  const auto count = utf8proc_decompose_char(static_cast<utf8proc_int32_t>(c), folded, 8,
                                             UTF8PROC_CASEFOLD, &boundary);
  if (count <= 0 || count > 8) return Encode(c);
  std::string out;
  for (utf8proc_ssize_t i = 0; i < count; ++i) {
    AppendUtf8(static_cast<uint32_t>(folded[i]), &out);
  }
  return out;
}

size_t SkipSpaces(std::string_view text, size_t begin) {
  while (begin < text.size() && IsSpace(CodePointAt(text, begin))) begin += CharLength(text, begin);
  return begin;
}

size_t DropTrailingSpaces(std::string_view text, size_t begin, size_t end) {
  while (end > begin) {
    size_t start = end - 1;
    while (start > begin && IsContinuation(text[start])) --start;
    if (!IsSpace(CodePointAt(text.substr(0, end), start))) break;
    end = start;
  }
  return end;
}

}  // namespace kvasir::jinja
