// How Kvasir read an attached text file before release 0.14.0, when it guessed the encoding.
//
// A stored response keeps the bytes of its attachments. Those of that time must keep their tokens, so
// nothing here may change, and nothing else may use it. Thread: pure function. Cost: linear.
#ifndef KVASIR_PROTOCOL_GUESSED_TEXT_H_
#define KVASIR_PROTOCOL_GUESSED_TEXT_H_

#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

// The arguments and the result are those of TextOfFile (inline_file.h).
StatusOr<std::string> GuessTextOfFile(std::string bytes, std::string_view media_type);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_GUESSED_TEXT_H_
