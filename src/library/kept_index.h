// KeptIndex: a library's DocumentIndex, and its copy on the disk, which spares the next start from
// indexing and tokenizing.
//
// The copy is written as a whole. A change erases it, and the next one waits until the library has
// been quiet for a while. Thread: one; it waits for the disk.
#ifndef KVASIR_LIBRARY_KEPT_INDEX_H_
#define KVASIR_LIBRARY_KEPT_INDEX_H_

#include <atomic>
#include <cstdint>
#include <memory>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "library/document_index.h"
#include "library/known_cuts.h"
#include "library/text_cache.h"

namespace kvasir {

class KeptIndex {
 public:
  // `edition` names all that decides the parts and the words. Another edition's copy is not used.
  KeptIndex(TextCache kept, const std::string& edition);

  KnownCuts FindCuts() const;
  // As DocumentIndex::Update. The first call takes the copy, if that is of these documents.
  // After a failure there is no index, and the next call makes a new one.
  Status Update(Documents documents, const std::atomic<bool>& stops, TimeUs now);
  bool IsSaveDue(TimeUs now, uint64_t text_bytes) const;
  // Writes the copy, unless it is current.
  void Save();

  std::set<std::string> kept_names() const { return {name_of_cuts_, saved_name_}; }
  std::shared_ptr<const DocumentIndex> index() const { return index_; }
  bool is_unsaved() const { return index_ != nullptr && saved_name_.empty(); }

 private:
  std::string NameOfCopy() const;

  const TextCache kept_;
  const std::string name_of_cuts_;
  std::shared_ptr<DocumentIndex> index_;
  Documents documents_;     // Those of the index.
  std::string saved_name_;  // Empty unless the copy is current.
  bool was_ever_saved_ = false;
  TimeUs changed_at_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_KEPT_INDEX_H_
