// Prepares an ODT file for pandoc: hidden text and pictures go, fields and frames become ordinary text,
// and a clause keeps its number only where pandoc would write the true one.
// Thread: any. Cost: linear. Source: OpenDocument 1.3, part 3.
#ifndef KVASIR_LIBRARY_CONVERT_ODT_FILE_H_
#define KVASIR_LIBRARY_CONVERT_ODT_FILE_H_

#include <string>
#include <string_view>

#include "base/status.h"
#include "library/convert/installed_program.h"

namespace kvasir {

// kUnimplemented: this release of pandoc would misread the file. Other errors are kInvalidArgument.
StatusOr<std::string> PlainOdtFile(std::string_view odt, const ProgramRelease& pandoc);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_ODT_FILE_H_
