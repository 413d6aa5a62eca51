#include "library/convert/converters.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "base/control_characters.h"
#include "base/strings.h"
#include "library/convert/html_charset.h"
#include "library/convert/html_lists.h"
#include "library/convert/html_spans.h"
#include "library/convert/markdown.h"
#include "library/convert/odt_file.h"
#include "library/convert/office_archive.h"
#include "library/convert/pdf_pages.h"
#include "library/convert/word_file.h"

namespace kvasir {
namespace {

// Raise it when a change in this folder gives files other texts.
constexpr int kStepsEdition = 2;

StatusOr<std::string> PlainPage(std::string_view bytes) {
  KV_ASSIGN_OR_RETURN(const std::string page, PageAsUtf8(std::string(bytes)));
  if (static_cast<size_t>(std::ranges::count(page, '<')) > kMaxXmlTags)
    return InvalidArgument("it has more than {} tags; divide it", kMaxXmlTags);
  SpanStyles styles;
  styles.AddSheetsOfPage(page);
  return WithPlainLists(styles.WithoutSpans(page));
}

// A chapter may have any extension. Parts without spans and lists stay as they are.
StatusOr<std::string> PlainEpubFile(std::string_view bytes) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<OfficeArchive> archive, OfficeArchive::Open(bytes));
  KV_ASSIGN_OR_RETURN(auto parts, archive->UnpackTexts());
  SpanStyles styles;
  for (const auto& [name, text] : parts) {
    if (LowerCase(name).ends_with(".css")) styles.AddSheet(text);
    styles.AddSheetsOfPage(text);
  }
  for (auto& [name, text] : parts) text = WithPlainLists(styles.WithoutSpans(text));
  return Zipped(parts);
}

// The input for pandoc.
StatusOr<Converted> Prepared(std::string_view format, std::string_view bytes,
                             const ProgramRelease& pandoc) {
  if (format == "docx") return PlainWordFile(bytes);
  KV_ASSIGN_OR_RETURN(std::string prepared, format == "odt"    ? PlainOdtFile(bytes, pandoc)
                                            : format == "epub" ? PlainEpubFile(bytes)
                                                               : PlainPage(bytes));
  return Converted{std::move(prepared)};
}

void AddComplaints(const ConverterProgram& program, std::string_view complaints,
                   std::vector<std::string>* warnings, ConvertedDocument* conversion) {
  if (complaints.empty()) return;
  warnings->push_back(fmt::format("{} says: {}", program.name, complaints));
  conversion->has_complaints = true;
}

}  // namespace

StatusOr<std::string> Converters::Edition(std::string_view format,
                                          const std::atomic<bool>& stops) const {
  const StatusOr<ProgramRelease> pandoc = pandoc_.Release(stops);
  std::string edition = std::to_string(kStepsEdition);
  if (format == "pdf") {
    const StatusOr<ProgramRelease> mupdf = mupdf_.Release(stops);
    if (absl::IsNotFound(mupdf.status()) && absl::IsNotFound(pandoc.status()))
      return NotFound("{}; {}", MessageOf(mupdf.status()), MessageOf(pandoc.status()));
    KV_RETURN_IF_ERROR(mupdf.status());
    edition += ", " + mupdf->Name();
  }
  KV_RETURN_IF_ERROR(pandoc.status());
  return fmt::format("{}, {}", edition, pandoc->Name());
}

std::string Converters::MissingPackage(std::string_view format,
                                       const std::atomic<bool>& stops) const {
  if (format == "pdf" && absl::IsNotFound(mupdf_.Release(stops).status()))
    return kMupdf.debian_package;
  return absl::IsNotFound(pandoc_.Release(stops).status()) ? kPandoc.debian_package : "";
}

StatusOr<ConvertedDocument> Converters::Convert(std::string_view format, std::string_view bytes,
                                                const std::atomic<bool>& stops) const {
  ConvertedDocument conversion;
  KV_ASSIGN_OR_RETURN(conversion.edition, Edition(format, stops));
  KV_ASSIGN_OR_RETURN(const ProgramRelease pandoc, pandoc_.Release(stops));
  std::vector<std::string> warnings;
  Converted markdown;
  if (format == "pdf") {
    KV_ASSIGN_OR_RETURN(const ProgramRelease mupdf, mupdf_.Release(stops));
    KV_ASSIGN_OR_RETURN(const PdfPages pdf, ReadPdfPages(bytes, mupdf, stops));
    KV_ASSIGN_OR_RETURN(markdown, MarkdownOfPages(pdf.pages, pandoc, stops));
    warnings = pdf.omissions;
    AddComplaints(kMupdf, pdf.complaints, &warnings, &conversion);
  } else {
    KV_ASSIGN_OR_RETURN(const Converted input, Prepared(format, bytes, pandoc));
    KV_ASSIGN_OR_RETURN(markdown, MarkdownOf(input.text, format, pandoc, stops));
    warnings = input.omissions;
  }
  AddComplaints(kPandoc, markdown.complaints, &warnings, &conversion);
  conversion.markdown = std::move(markdown.text);
  conversion.warning = WithEscapedControls(JoinTexts(warnings, "; "));
  return conversion;
}

}  // namespace kvasir
