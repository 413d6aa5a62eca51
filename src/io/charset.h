// Text in other encodings than UTF-8. Thread: any. Cost: linear.
#ifndef KVASIR_IO_CHARSET_H_
#define KVASIR_IO_CHARSET_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

// `encoding` is a name of iconv. An error's message continues the name of the file.
StatusOr<std::string> ConvertToUtf8(std::string bytes, const std::string& encoding);

// The same for the piece of a file that begins at byte `offset`. Unless it is the last piece, a
// character that is cut off stays in `bytes`. REQUIRES: the encoding has no state, as UTF-16LE.
StatusOr<std::string> ConvertPieceToUtf8(std::string& bytes, const std::string& encoding,
                                         uint64_t offset, bool is_last);

// Whether bytes that are not UTF-8 may be Windows-1252. Any bytes are valid there, so it goes by their
// look: Western text has accents inside ASCII words, where other scripts have whole words beyond ASCII.
// door/page/attachments.js has the same rule.
bool LooksWestern(std::string_view bytes);

}  // namespace kvasir

#endif  // KVASIR_IO_CHARSET_H_
