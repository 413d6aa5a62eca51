// Decodes a web page, because pandoc ignores its charset. Thread: any. Source: the HTML standard,
// "Determining the character encoding".
#ifndef KVASIR_LIBRARY_CONVERT_HTML_CHARSET_H_
#define KVASIR_LIBRARY_CONVERT_HTML_CHARSET_H_

#include <string>

#include "base/status.h"

namespace kvasir {

// A byte order mark decides. Without one, valid UTF-8 is UTF-8, because tools that save a page often
// leave its old declaration. Otherwise its first <meta> with a charset counts, or its XML declaration.
// Errors are those of DecodeCharset.
StatusOr<std::string> PageAsUtf8(std::string bytes);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_HTML_CHARSET_H_
