// DocumentIndex: finds the passages of a library that fit a question, or that have certain words.
//
// It ranks them by BM25, with SQLite's FTS5.
// Invariant: a result depends only on the words and the documents, and not on the order in which they
//            came and went. So every server has the same one.
// Thread:    any may search, while one updates or saves.
// Source:    Robertson and Zaragoza, "The Probabilistic Relevance Framework", 2009.
#ifndef KVASIR_LIBRARY_DOCUMENT_INDEX_H_
#define KVASIR_LIBRARY_DOCUMENT_INDEX_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "library/document.h"
#include "library/memory_database.h"
#include "library/question_words.h"
#include "library/ranking.h"

namespace kvasir {

class DocumentIndex {
 public:
  // With empty `bytes`, it has no documents.
  // REQUIRES: other `bytes` are from Save, for equal documents.
  static StatusOr<std::unique_ptr<DocumentIndex>> Open(std::string_view bytes = {},
                                                       const Documents& documents = {});

  // Makes these its documents. Meanwhile a search sees either the
  // earlier ones or these. Cost: linear in the text that came or went. It fails once `stops` is set,
  // and must not be used after a failure.
  Status Update(const Documents& documents, const std::atomic<bool>& stops) KV_EXCLUDES(mutex_);
  // Gives `write` the bytes, which have no word of a document that has gone. Cost: linear in the whole index.
  Status Save(const std::function<void(std::string_view)>& write) const KV_EXCLUDES(mutex_);

  // `path` is empty, a subfolder with a slash at its end, or a document's name. A passage matches if it,
  // or its document's name, has a specific word. For a vague question, a general word suffices.
  StatusOr<Ranking> Rank(const QuestionWords& question, std::string_view path) const
      KV_EXCLUDES(mutex_);

  static constexpr size_t kMaxSearchedWords = 32;
  // For each document whose text has all the words, the first passage with the most of them, in the
  // order of their names. Cost: linear in the passages that have any.
  // REQUIRES: they are from SearchWords, and within that limit.
  StatusOr<std::vector<RankedPassage>> Search(const std::set<std::string>& words,
                                              std::string_view path) const KV_EXCLUDES(mutex_);

 private:
  // Each passage of a part is one row.
  struct IndexedPart {
    ChosenPart part;
    int64_t first_row = 0;
    int64_t end_row = 0;
  };
  // The rows within a path. Those of other documents may lie between the first and the last.
  struct Scope {
    int64_t first_row = 0;
    int64_t last_row = INT64_MAX;
    std::vector<bool> has_part = {};  // By the place in parts_. Empty: it has all.
    int64_t part_count = 0;
    int64_t passage_count = 0;
  };
  // The words of one kind, as terms of a query.
  struct Terms {
    std::vector<std::string> rare;
    std::vector<std::string> common;  // Too many passages have them for a quick ranking.
  };
  using Scores = std::vector<std::pair<int64_t, double>>;  // By row, in their order.

  DocumentIndex() = default;

  Status Load(std::string_view bytes, const Documents& documents) KV_EXCLUDES(mutex_);
  Status AddRows(const std::shared_ptr<const Document>& document, std::vector<IndexedPart>* added)
      KV_EXCLUDES(mutex_);
  Status RemoveRows(const IndexedPart& indexed) KV_EXCLUDES(mutex_);
  Status PadRows(int64_t count) KV_EXCLUDES(mutex_);
  Status Write(std::string_view sql, SqliteStatements::Values values = {}) KV_EXCLUDES(mutex_);

  std::optional<size_t> PartOfRow(int64_t row) const KV_REQUIRES(mutex_);
  // SQLite calls it during a search, which holds the lock.
  bool IsInScope(int64_t row) const KV_THREAD_ATTRIBUTE(no_thread_safety_analysis);
  Scope ScopeOf(std::string_view path) const KV_REQUIRES(mutex_);
  StatusOr<std::vector<int64_t>> RowsWith(const std::string& query, int64_t max_count) const
      KV_REQUIRES(mutex_);
  StatusOr<Terms> Weigh(const std::set<std::string>& words, bool is_specific,
                        std::vector<WeighedWord>* weighed) const KV_REQUIRES(mutex_);
  StatusOr<Scores> Score(const Terms& terms) const KV_REQUIRES(mutex_);
  StatusOr<Scores> Score(const std::string& query) const KV_REQUIRES(mutex_);

  mutable Mutex mutex_;
  mutable MemoryDatabase database_ KV_GUARDED_BY(mutex_);
  mutable Scope scope_ KV_GUARDED_BY(mutex_);             // That of the running search.
  std::vector<IndexedPart> parts_ KV_GUARDED_BY(mutex_);  // In the order of their rows.
  int64_t passage_count_ KV_GUARDED_BY(mutex_) = 0;
  int64_t next_row_ = 0;  // These three belong to the updating thread.
  int64_t empty_row_count_ = 0;
  bool has_removed_rows_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_INDEX_H_
