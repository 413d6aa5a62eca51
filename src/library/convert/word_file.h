// Rewrites a Word file so that every release of pandoc reads what Word shows.
//
// Hidden and deleted text goes. The results of fields, text boxes, ticks and the numbers of clauses
// become ordinary text, and each table gets a full grid. Thread: any. Cost: linear.
#ifndef KVASIR_LIBRARY_CONVERT_WORD_FILE_H_
#define KVASIR_LIBRARY_CONVERT_WORD_FILE_H_

#include <string_view>

#include "base/status.h"
#include "library/convert/converter.h"

namespace kvasir {

// Errors are kInvalidArgument.
StatusOr<Converted> PlainWordFile(std::string_view docx);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_WORD_FILE_H_
