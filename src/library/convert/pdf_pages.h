// Has MuPDF read a PDF, and prepares its pages for pandoc. Thread: any; it waits for MuPDF.
#ifndef KVASIR_LIBRARY_CONVERT_PDF_PAGES_H_
#define KVASIR_LIBRARY_CONVERT_PDF_PAGES_H_

#include <atomic>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "library/convert/installed_program.h"

namespace kvasir {

struct PdfPages {
  std::vector<std::string> pages;  // In HTML, with only paragraphs, headings and raised characters.
  std::string complaints;          // These two are as in Converted.
  std::vector<std::string> omissions = {};
};

// Errors are those of RunConverter. kUnimplemented: this release would misread the file.
StatusOr<PdfPages> ReadPdfPages(std::string_view pdf, const ProgramRelease& mupdf,
                                const std::atomic<bool>& stops);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_PDF_PAGES_H_
