// Cuts a long document into parts. Thread: pure functions.
#ifndef KVASIR_LIBRARY_PARTS_H_
#define KVASIR_LIBRARY_PARTS_H_

#include <cstdint>
#include <functional>
#include <string_view>
#include <vector>

#include "library/document.h"

namespace kvasir {

using SizeOfText = std::function<uint32_t(std::string_view text)>;

// Pieces that together are `text`, each of at most `max_size`. They end at paragraphs where they can,
// else at lines, else at blanks. A piece's size is the sum of those of its paragraphs, so tokens that
// would join across them count twice. REQUIRES: every single character fits.
std::vector<Document::Part> CutIntoParts(std::string_view text, uint32_t max_size,
                                         const SizeOfText& size_of);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_PARTS_H_
