// DocumentQuery: the parameters of GET /v1/documents. Thread: a value.
#ifndef KVASIR_API_PROMPT_DOCUMENT_QUERY_H_
#define KVASIR_API_PROMPT_DOCUMENT_QUERY_H_

#include <cstddef>
#include <optional>
#include <set>
#include <string>

#include "api/call.h"

namespace kvasir {

struct DocumentQuery {
  size_t limit = 100;
  std::string after;            // A document's name, without the library's.
  std::string search;           // Folded, for the names.
  std::set<std::string> words;  // For the texts. Empty: the files are listed.
};

// REQUIRES: the call names a library.
std::optional<ApiError> ReadDocumentQuery(const ApiCall& call, DocumentQuery* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_DOCUMENT_QUERY_H_
