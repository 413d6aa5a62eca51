// Turns a document's file into plain text. Its extension names its kind, in any case.
// Errors do not name the file. Thread: any; it waits for the disk and for converters.
#ifndef KVASIR_LIBRARY_DOCUMENT_TEXT_H_
#define KVASIR_LIBRARY_DOCUMENT_TEXT_H_

#include <atomic>
#include <string>
#include <string_view>

#include "base/status.h"
#include "library/prompt_folder.h"

namespace kvasir {

// Fails unless a file with this name can be a document.
Status CheckDocumentKind(std::string_view name);

// The text has a visible character, and no pictures. `stops` ends a conversion.
// A converted text is kept in `converted`, under the name that `converted_name` gets.
// REQUIRES: CheckDocumentKind(path) succeeds.
StatusOr<std::string> ReadDocumentText(const std::string& path, const std::atomic<bool>& stops,
                                       const PromptFolder& converted, std::string* converted_name);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_TEXT_H_
