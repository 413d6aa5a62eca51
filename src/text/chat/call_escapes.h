// Escapes in the strings of tool calls, where models mix JSON's, Python's and none at all.
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_CALL_ESCAPES_H_
#define KVASIR_TEXT_CHAT_CALL_ESCAPES_H_

#include <cstddef>
#include <string>
#include <string_view>

namespace kvasir {

inline constexpr size_t kMaxEscapeBytes = 12;  // A pair of surrogates.

// The size of the escape that `text` begins with, or 0 if JSON has no such escape.
size_t JsonEscapeBytes(std::string_view text);

// Appends the escape that `text` begins with, and returns its size. As in Python, the backslash of
// an unknown escape stands for itself.
size_t TakeEscape(std::string_view text, std::string* json);

// Whether a string has an unknown escape, and also known ones that were probably not meant as such:
// \b or \f as in \bword\d, TeX's \theta, or others in a Windows path such as C:\new\data.
bool HasDoubtfulEscapes(std::string_view written);

// Whether Python could have written this between single quotes, and its escapes are not doubtful.
bool IsPythonString(std::string_view written);

// Appends text with escapes.
void AppendEscaped(std::string_view written, std::string* json);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_ESCAPES_H_
