// Has pandoc write a document as Markdown. Thread: any; it waits for pandoc.
#ifndef KVASIR_LIBRARY_CONVERT_MARKDOWN_H_
#define KVASIR_LIBRARY_CONVERT_MARKDOWN_H_

#include <atomic>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"
#include "library/convert/converter.h"
#include "library/convert/installed_program.h"

namespace kvasir {

// Stands before each page in the text of MarkdownOfPages. It is the noncharacter U+FDD0.
inline constexpr std::string_view kPageMark = "\xEF\xB7\x90";

// `format` is "docx", "odt", "html" or "epub". Errors are those of RunConverter.
StatusOr<Converted> MarkdownOf(std::string_view bytes, std::string_view format,
                               const ProgramRelease& pandoc, const std::atomic<bool>& stops);

// The same for the pages from ReadPdfPages.
StatusOr<Converted> MarkdownOfPages(std::span<const std::string> pages,
                                    const ProgramRelease& pandoc, const std::atomic<bool>& stops);

// Removes the pictures in base64 from any text. Each would cost thousands of tokens.
std::string WithoutPictures(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_MARKDOWN_H_
