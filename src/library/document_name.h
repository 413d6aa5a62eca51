// The names by which clients address and search a library's documents. Thread: pure functions.
#ifndef KVASIR_LIBRARY_DOCUMENT_NAME_H_
#define KVASIR_LIBRARY_DOCUMENT_NAME_H_

#include <string>
#include <string_view>

namespace kvasir {

// A path as valid UTF-8 in normal form C, so that clients can write it whichever system has named it.
std::string DocumentName(std::string_view path);
// The same without case, for a search.
std::string FoldedName(std::string_view path);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_NAME_H_
