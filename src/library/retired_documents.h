// RetiredDocuments: the documents that have lately stopped answering, for answers that fail over.
// It keeps them for an hour, and drops the oldest beyond 32 MB of text. Thread: a value.
#ifndef KVASIR_LIBRARY_RETIRED_DOCUMENTS_H_
#define KVASIR_LIBRARY_RETIRED_DOCUMENTS_H_

#include <cstdint>
#include <deque>
#include <memory>
#include <string_view>

#include "base/clock.h"
#include "library/document.h"

namespace kvasir {

class RetiredDocuments {
 public:
  void Add(const Documents& documents, TimeUs now);  // Also drops the old ones.
  Documents WithName(std::string_view name) const;

 private:
  struct Retired {
    std::shared_ptr<const Document> document;
    TimeUs since = 0;
  };

  std::deque<Retired> documents_;  // The oldest first.
  uint64_t text_bytes_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_RETIRED_DOCUMENTS_H_
