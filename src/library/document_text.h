// Turns a document's file into the text that the model reads. Its extension names its kind, in any case.
// Errors do not name the file. Thread: any, also several at once.
#ifndef KVASIR_LIBRARY_DOCUMENT_TEXT_H_
#define KVASIR_LIBRARY_DOCUMENT_TEXT_H_

#include <atomic>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "library/convert/converters.h"
#include "library/text_cache.h"

namespace kvasir {

// Fails unless a file with this name can be a document.
Status CheckDocumentKind(std::string_view name);

struct DocumentText {
  // Why the file has no text. kInvalidArgument: the fault is in the file. Other faults may pass.
  Status status = {};
  std::string text = {};  // It has a visible character, and no pictures.
  // For each page of a PDF, the offset in `text` at which it begins. Empty for other kinds.
  std::vector<uint32_t> page_starts = {};
  std::string warning = {};          // What the text may lack.
  std::string missing_package = {};  // Such as "pandoc". It can be set beside a kept text.
  std::string kept_name = {};        // The text in the TextCache that must not be erased.
  // A later DocumentReader::Convert may give a text, or a better one. Until then, this one serves.
  bool needs_conversion = false;
};

class DocumentReader {
 public:
  // Converted texts are kept in `kept`, which must outlive this object.
  // It erases the work folders that killed servers have left.
  explicit DocumentReader(const TextCache& kept);

  // The text of a plain file, or a text that an earlier conversion of these bytes has kept. It waits
  // for the disk, but converts nothing. The status is kNotFound without either, and if the
  // installed converters are of another release than those that made the text.
  DocumentText Find(std::string_view name, std::string_view bytes) const;

  // Runs the converters until they end or `stops` is set, and keeps their text. After a fault,
  // the result has the kept text, if there is one. REQUIRES: Find has set `needs_conversion`.
  DocumentText Convert(std::string_view name, std::string_view bytes,
                       const std::atomic<bool>& stops) const;

 private:
  const TextCache& kept_;
  const Converters converters_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_TEXT_H_
