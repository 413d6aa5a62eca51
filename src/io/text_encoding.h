// How a text is stored: what the first bytes of a file say about it, and how gzip is unpacked.
// Thread: pure functions.
#ifndef KVASIR_IO_TEXT_ENCODING_H_
#define KVASIR_IO_TEXT_ENCODING_H_

#include <functional>
#include <string_view>

#include "base/status.h"

namespace kvasir {

// kInvalidArgument says what the file is instead, without its name. With `takes_sources`, RTF
// counts as text.
Status CheckIsText(std::string_view start, bool takes_sources);

// Gets unpacked bytes piece by piece, and stops the unpacking by returning false.
using PieceSink = std::function<bool(std::string_view)>;

// Also unpacks several files that were joined. kInvalidArgument gives only the reason.
Status Gunzip(std::string_view packed, const PieceSink& sink);

}  // namespace kvasir

#endif  // KVASIR_IO_TEXT_ENCODING_H_
