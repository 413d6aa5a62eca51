// Files that stand in a request as text, in the spellings and encodings that clients use.
// Thread: pure functions. Cost: linear. Source: RFC 2397 (data URLs), RFC 4648 (base64).
#ifndef KVASIR_PROTOCOL_INLINE_FILE_H_
#define KVASIR_PROTOCOL_INLINE_FILE_H_

#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

inline constexpr const char* kWesternCharset = "CP1252";

// The bytes of a data URL or of bare base64, which may be URL-safe, wrapped or percent-encoded.
std::optional<std::string> BytesOfInlineFile(std::string_view text);

// The name for iconv of the charset in a media type or in the head of a data URL. Empty for none, and
// for UTF-8.
std::string DeclaredCharset(std::string_view media_type);

// A text file as UTF-8, by the rule of io/charset.h. `media_type` is as above. An error's message
// continues the word "because".
StatusOr<std::string> TextOfFile(std::string bytes, std::string_view media_type);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_INLINE_FILE_H_
