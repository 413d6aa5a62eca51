// GGUF files that were cut by bytes to pass a size limit, such as m.gguf.part1of2 or m.gguf-split-a.
//
// Unlike the parts of io/mapped_parts.h, pieces have no headers, and the user must join them.
// Thread: any.
#ifndef KVASIR_HUB_FILE_PIECES_H_
#define KVASIR_HUB_FILE_PIECES_H_

#include <string>

#include "base/status.h"

namespace kvasir {

// "m.gguf" for a piece of that file; otherwise empty.
std::string WholeOfPiece(const std::string& path);

// `failure` of opening `path`, or else how to join the pieces that the path stands for.
Status WithAdviceOnPieces(const Status& failure, const std::string& path);

}  // namespace kvasir

#endif  // KVASIR_HUB_FILE_PIECES_H_
