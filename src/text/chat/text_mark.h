// TextMark: a place in a conversation, named by the text beside it.
//
// Protocols and templates join, move and rewrite messages, but keep their words. So a mark needs no
// index that all of them would have to maintain.
// Thread: a value, and a pure function.
#ifndef KVASIR_TEXT_CHAT_TEXT_MARK_H_
#define KVASIR_TEXT_CHAT_TEXT_MARK_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "text/traced_text.h"

namespace kvasir {

struct TextMark {
  enum class Side : uint8_t { kBefore, kAfter };
  Side side = Side::kAfter;
  std::string text;  // Not empty, and without the white space that a template may trim.
};

// The offsets of the marks in a rendered chat, from the last to the first. A mark is left out if the
// template has changed its text. The order of `marks` tells equal texts apart. Linear for each mark.
std::vector<size_t> FindTextMarks(const TracedText& chat, std::span<const TextMark> marks);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_TEXT_MARK_H_
