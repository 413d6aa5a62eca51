// Cuts a text into lines, and trims their blanks and comments. Thread: pure functions.
#ifndef KVASIR_IO_TEXT_LINES_H_
#define KVASIR_IO_TEXT_LINES_H_

#include <string_view>
#include <vector>

namespace kvasir {

// `line` without the blanks around it, also the invisible ones that come with text from web pages.
std::string_view WithoutBlanks(std::string_view line);

// The lines of a text with unified line ends, each WithoutBlanks.
std::vector<std::string_view> TrimmedLines(std::string_view text);

// A trimmed line without its comment. A # begins one at the start of the line or after a blank.
std::string_view WithoutComment(std::string_view line);

}  // namespace kvasir

#endif  // KVASIR_IO_TEXT_LINES_H_
