// The values of "format" in a JSON Schema, as regular expressions.
// Thread: pure function.
#ifndef KVASIR_TEXT_GRAMMAR_STRING_FORMATS_H_
#define KVASIR_TEXT_GRAMMAR_STRING_FORMATS_H_

#include <cstdint>
#include <string>
#include <string_view>

namespace kvasir {

struct StringFormat {
  std::string pattern;  // Everything that it matches has the format.
  uint32_t max_length = UINT32_MAX;
};

// nullptr: the format is unknown, and so says nothing about the text.
const StringFormat* FindStringFormat(std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_STRING_FORMATS_H_
