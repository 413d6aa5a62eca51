// What the first bytes of a file say about its text. Thread: pure functions.
#ifndef KVASIR_IO_TEXT_ENCODING_H_
#define KVASIR_IO_TEXT_ENCODING_H_

#include <string_view>

#include "base/status.h"

namespace kvasir {

// The encoding's name for iconv, or null for UTF-8.
const char* WideEncodingOf(std::string_view start);

// kInvalidArgument says what the file is instead, without its name. With `takes_sources`, RTF
// counts as text.
Status CheckIsText(std::string_view start, bool takes_sources);

}  // namespace kvasir

#endif  // KVASIR_IO_TEXT_ENCODING_H_
