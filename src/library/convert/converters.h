// Converters: the steps from each format of documents to Markdown, and the programs that they need.
// A format is "pdf", "docx", "odt", "html" or "epub". Thread: any, also several at once.
#ifndef KVASIR_LIBRARY_CONVERT_CONVERTERS_H_
#define KVASIR_LIBRARY_CONVERT_CONVERTERS_H_

#include <atomic>
#include <string>
#include <string_view>

#include "base/status.h"
#include "library/convert/installed_program.h"

namespace kvasir {

struct ConvertedDocument {
  std::string markdown;         // That of a PDF has kPageMark before each page.
  std::string warning;          // One line: the programs' complaints, and what else the text lacks.
  std::string edition;          // As from Converters::Edition.
  bool has_complaints = false;  // Then another try may go better.
};

class Converters {
 public:
  // Changes whenever a file of this format may get another text, as with a new release of a program.
  // Errors are those of InstalledProgram::Release.
  StatusOr<std::string> Edition(std::string_view format, const std::atomic<bool>& stops) const;

  // Debian's package of a missing program that this format needs. Otherwise empty.
  std::string MissingPackage(std::string_view format, const std::atomic<bool>& stops) const;

  // kInvalidArgument: the fault is in the file. kUnimplemented: a program would misread it.
  // kFailedPrecondition: a program is too old to run. kNotFound: it is missing.
  // After any error but kInvalidArgument, a later try may succeed.
  StatusOr<ConvertedDocument> Convert(std::string_view format, std::string_view bytes,
                                      const std::atomic<bool>& stops) const;

 private:
  const InstalledProgram mupdf_{kMupdf};
  const InstalledProgram pandoc_{kPandoc};
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_CONVERTERS_H_
