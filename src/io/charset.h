// The one rule that turns bytes into text: a byte order mark decides, else the declared charset, else
// UTF-8. Bytes that do not fit are an error, because any guess would misread some files in silence.
//
// Errors are kInvalidArgument. They name the place and the remedy, but not the file.
// Thread: any. Cost: linear.
#ifndef KVASIR_IO_CHARSET_H_
#define KVASIR_IO_CHARSET_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

inline constexpr std::string_view kUtf8Mark = "\xEF\xBB\xBF";

// The text in UTF-8, without its mark. `declared` is a name of iconv, or empty.
StatusOr<std::string> DecodeCharset(std::string bytes, const std::string& declared = "");

// A zero byte is an error too: UTF-16 is often valid UTF-8.
Status CheckUtf8(std::string_view text);

// The name for iconv of UTF-16 or UTF-32 if `start` has the mark of one. Otherwise null.
const char* WideEncodingOf(std::string_view start);

// Only converts from `encoding`, which is a name of iconv. A mark stays.
StatusOr<std::string> ConvertToUtf8(std::string bytes, const std::string& encoding);

// The same for the piece of a file that begins at byte `offset`. Unless it is the last piece, a
// character that is cut off stays in `bytes`. REQUIRES: the encoding has no state, as UTF-16LE.
StatusOr<std::string> ConvertPieceToUtf8(std::string& bytes, const std::string& encoding,
                                         uint64_t offset, bool is_last);

}  // namespace kvasir

#endif  // KVASIR_IO_CHARSET_H_
