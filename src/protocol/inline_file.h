// Files that stand in a request as text, in the spellings and encodings that clients use.
// Thread: pure functions. Cost: linear. Source: RFC 2397 (data URLs), RFC 4648 (base64).
#ifndef KVASIR_PROTOCOL_INLINE_FILE_H_
#define KVASIR_PROTOCOL_INLINE_FILE_H_

#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

// The bytes of a data URL or of bare base64, which may be URL-safe, wrapped or percent-encoded.
std::optional<std::string> BytesOfInlineFile(std::string_view text);

// A text file as UTF-8; nullopt if it is none. `url` is the text that the bytes came from. Without a
// charset there, the file must be in UTF-8, UTF-16, UTF-32 or Windows-1252.
std::optional<std::string> TextOfFile(std::string bytes, std::string_view url);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_INLINE_FILE_H_
