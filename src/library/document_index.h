// DocumentIndex: chooses the part of a document that fits a chat's questions.
//
// It ranks passages by BM25, with SQLite's FTS5, and a part counts as its best passage. The choice depends
// only on the questions and the documents, so every server makes the same one.
// Thread: any. Source: Robertson and Zaragoza, "The Probabilistic Relevance Framework", 2009.
#ifndef KVASIR_LIBRARY_DOCUMENT_INDEX_H_
#define KVASIR_LIBRARY_DOCUMENT_INDEX_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "library/document.h"

struct sqlite3;

namespace kvasir {

struct ChosenPart {
  std::shared_ptr<const Document> document;
  uint32_t number = 0;  // In its `parts`.
};

class DocumentIndex {
 public:
  using Filter = std::function<bool(const Document&)>;

  // The bytes of a database for these documents. It fails once `stops` is set. Cost: linear in the text.
  static StatusOr<std::string> Write(const Documents& documents, const std::atomic<bool>& stops);
  // REQUIRES: `bytes` are from Write, for equal documents.
  static StatusOr<std::unique_ptr<DocumentIndex>> Open(const Documents& documents,
                                                       std::string bytes);
  ~DocumentIndex();

  // Chooses among the documents whose names begin with `prefix`, and that `allows`. The first question
  // that matches one chooses it, and a later question moves only to a part that fits clearly better.
  // nullopt: no question shares a word with any.
  StatusOr<std::optional<ChosenPart>> Choose(std::span<const std::string> questions,
                                             std::string_view prefix, const Filter& allows) const
      KV_EXCLUDES(mutex_);

 private:
  struct Rows {
    int64_t first = 0;
    int64_t last = 0;
  };
  using Scores = std::map<uint32_t, double>;  // By the place in parts_.

  DocumentIndex() = default;

  Rows RowsOf(std::string_view prefix) const;
  StatusOr<std::string> QueryOf(const std::string& question, const Rows& rows) const;
  StatusOr<Scores> Score(const std::string& question, const Rows& rows, const Filter& allows) const;

  mutable Mutex mutex_;  // For the use of `database_`.
  std::string bytes_;    // `database_` reads them in place.
  sqlite3* database_ = nullptr;
  std::vector<ChosenPart> parts_;      // In the order of the documents.
  std::vector<uint32_t> part_of_row_;  // A row is a passage. Ascending.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_INDEX_H_
