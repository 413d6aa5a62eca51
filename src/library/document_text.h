// Turns a document's file into plain text. Its extension names its kind, in any case.
// Errors do not name the file. Thread: any; it waits for the disk and for converters.
#ifndef KVASIR_LIBRARY_DOCUMENT_TEXT_H_
#define KVASIR_LIBRARY_DOCUMENT_TEXT_H_

#include <atomic>
#include <string>
#include <string_view>

#include "base/status.h"
#include "library/document_files.h"
#include "library/prompt_folder.h"

namespace kvasir {

// Fails unless a file with this name can be a document.
Status CheckDocumentKind(std::string_view name);

// The text has a visible character, and no pictures. `stops` ends a conversion.
// A converted text is kept in `converted`, under the name that `converted_name` gets.
// kInvalidArgument: the fault is in the file. Other faults may pass. REQUIRES: `file` has no problem.
StatusOr<std::string> ReadDocumentText(const DocumentFile& file, const std::atomic<bool>& stops,
                                       const PromptFolder& converted, std::string* converted_name);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_TEXT_H_
