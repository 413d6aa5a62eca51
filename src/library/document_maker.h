// DocumentMaker: makes a Document from a file's bytes. It gets the text, and cuts it into parts.
// Thread: any, also several at once.
#ifndef KVASIR_LIBRARY_DOCUMENT_MAKER_H_
#define KVASIR_LIBRARY_DOCUMENT_MAKER_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>

#include "base/mutex.h"
#include "library/document.h"
#include "library/document_text.h"
#include "library/known_cuts.h"
#include "library/parts.h"
#include "library/text_cache.h"

namespace kvasir {

// Tells whether a file has other bytes than before. It is kept only in memory.
inline size_t HashOfFile(std::string_view bytes) { return std::hash<std::string_view>()(bytes); }

struct MadeDocument {
  std::shared_ptr<const Document> document;
  bool needs_conversion = false;  // As in DocumentText.
};

class DocumentMaker {
 public:
  DocumentMaker(TextCache kept, uint32_t max_part_tokens, SizeOfText count_tokens);

  // These two are as in DocumentReader. Convert returns `earlier` if it has made an equal document.
  // `earlier` may be null.
  MadeDocument Find(const std::string& name, std::string_view bytes, const KnownCuts& cuts) const;
  MadeDocument Convert(const std::string& name, std::string_view bytes,
                       const std::shared_ptr<const Document>& earlier,
                       const std::atomic<bool>& stops) const;

  // Afterwards `count_tokens` is not called any more, and the documents are useless.
  void Stop() KV_EXCLUDES(counting_mutex_);

 private:
  std::vector<Document::Part> Cut(std::string_view text) const KV_EXCLUDES(counting_mutex_);
  uint32_t CountTokens(std::string_view text) const KV_EXCLUDES(counting_mutex_);

  const TextCache kept_;
  const DocumentReader reader_{kept_};
  const uint32_t max_part_tokens_;
  mutable Mutex counting_mutex_;
  SizeOfText count_tokens_ KV_GUARDED_BY(counting_mutex_);  // Null after Stop.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_MAKER_H_
