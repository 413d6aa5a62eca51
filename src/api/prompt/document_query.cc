#include "api/prompt/document_query.h"

#include <algorithm>
#include <vector>

#include "base/strings.h"
#include "io/url.h"
#include "library/document_index.h"
#include "library/document_name.h"
#include "library/search_words.h"
#include "text/utf8.h"

namespace kvasir {

std::optional<ApiError> ReadDocumentQuery(const ApiCall& call, DocumentQuery* out) {
  constexpr size_t kMaxPageDocuments = 1000;
  const std::string& query = call.request().query;
  if (const std::string limit = QueryValue(query, "limit"); !limit.empty()) {
    out->limit = ParseNumber<size_t>(limit).value_or(0);
    if (out->limit < 1 || out->limit > kMaxPageDocuments)
      return BadField("limit", "'limit' must be a number from 1 to {}", kMaxPageDocuments);
  }
  const std::string after = QueryValue(query, "after");
  const std::string library = call.named_prompt->name + "/";
  if (!after.empty() && !after.starts_with(library))
    return BadField("after", "'after' must be the 'last_id' of a page, which begins with {}",
                    library);
  out->after = after.empty() ? "" : after.substr(library.size());
  out->search = FoldedName(QueryValue(query, "search"));

  const std::string text = QueryValue(query, "query");
  if (text.empty()) return std::nullopt;
  if (!out->search.empty())
    return BadField("query", "'query' searches the texts, and 'search' the names; send only one");
  const std::vector<std::string> words = SearchWords(RepairUtf8(text));
  if (std::ranges::any_of(words, IsHalfOfPair))
    return BadField(
        "query", "In scripts such as Chinese, each word of 'query' needs at least two characters");
  out->words.insert(words.begin(), words.end());
  if (out->words.empty() || out->words.size() > DocumentIndex::kMaxSearchedWords)
    return BadField("query", "'query' must have from 1 to {} words",
                    DocumentIndex::kMaxSearchedWords);
  return std::nullopt;
}

}  // namespace kvasir
