#include "library/document_text.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "base/strings.h"
#include "io/text_file.h"
#include "library/convert/markdown.h"
#include "library/convert/work_folder.h"
#include "library/search_words.h"

namespace kvasir {
namespace {

struct DocumentKind {
  std::string_view extension;
  std::string_view format;  // "text", or a format of Converters.
};

constexpr DocumentKind kDocumentKinds[] = {{".txt", "text"},  {".md", "text"},  {".pdf", "pdf"},
                                           {".docx", "docx"}, {".odt", "odt"},  {".html", "html"},
                                           {".htm", "html"},  {".epub", "epub"}};

// Empty for another kind.
std::string_view FormatOfDocument(std::string_view name) {
  const std::string lower = LowerCase(name);
  for (const auto& [extension, format] : kDocumentKinds) {
    if (lower.ends_with(extension)) return format;
  }
  return {};
}

// Takes the marks out of a PDF's text.
void FindPages(DocumentText* document) {
  std::string text;
  std::string_view rest = document->text;
  for (size_t at = rest.find(kPageMark); at != std::string_view::npos;) {
    rest.remove_prefix(at + kPageMark.size());
    at = rest.find(kPageMark);
    document->page_starts.push_back(static_cast<uint32_t>(text.size()));
    text += TrimLeft(rest.substr(0, at));
  }
  if (!document->page_starts.empty()) document->text = std::move(text);
}

DocumentText TextFrom(std::string bytes, std::string_view format, std::string warning) {
  const StatusOr<std::string> whole = DecodeText(std::move(bytes), LineEnds::kUnify);
  if (!whole.ok()) return {.status = whole.status()};
  DocumentText document = {.text = WithoutPictures(*whole), .warning = std::move(warning)};
  if (format == "pdf") FindPages(&document);
  if (!SearchWords(document.text, /*max_count=*/1).empty()) return document;
  return {.status = InvalidArgument("it has no text{}{}", document.warning.empty() ? "" : "; ",
                                    document.warning)};
}

// The name says nothing of the programs' releases, so that the text is also found without them.
std::string KeptName(const TextCache& kept, std::string_view format, std::string_view bytes) {
  return kept.NameOfText(fmt::format("markdown of {}", format), bytes);
}

constexpr std::string_view kComplaintsMark = "!";

std::string KeptForm(const ConvertedDocument& conversion) {
  return fmt::format("{}{}\n{}\n{}", conversion.has_complaints ? kComplaintsMark : "",
                     conversion.edition, conversion.warning, conversion.markdown);
}

ConvertedDocument FromKeptForm(std::string_view kept_form) {
  const auto take_line = [&kept_form] {
    const std::string_view line = kept_form.substr(0, kept_form.find('\n'));
    kept_form.remove_prefix(std::min(line.size() + 1, kept_form.size()));
    return std::string(line);
  };
  ConvertedDocument conversion;
  conversion.has_complaints = kept_form.starts_with(kComplaintsMark);
  if (conversion.has_complaints) kept_form.remove_prefix(kComplaintsMark.size());
  conversion.edition = take_line();
  conversion.warning = take_line();
  conversion.markdown = kept_form;
  return conversion;
}

// Release 0.14.0 kept only a program's output, under the name of its command.
std::optional<DocumentText> FindPlainText(const TextCache& kept, std::string_view format,
                                          std::string_view bytes) {
  const std::string name = kept.NameOfText(
      format == "pdf"
          ? "pdftotext -enc UTF-8 - -"
          : fmt::format("pandoc --sandbox --from={} --to=plain+raw_html --standalone --wrap=none",
                        format),
      bytes);
  std::optional<std::string> output = kept.Find(name);
  if (!output.has_value()) return std::nullopt;
  std::ranges::replace(*output, '\f', '\n');  // Between the pages of a PDF.
  std::erase(*output, '\0');                  // For a glyph without a character.
  DocumentText document = TextFrom(
      *std::move(output), "text",
      "Kvasir 0.14.0 has converted this text, which can have wrong numbers and hidden passages");
  if (!document.status.ok()) return std::nullopt;
  document.kept_name = name;
  return document;
}

struct KeptText {
  DocumentText document;
  std::string edition = {};  // Empty for a text of release 0.14.0, and without any text.
};

KeptText FindKeptText(const TextCache& kept, std::string_view format, std::string_view bytes) {
  const std::string name = KeptName(kept, format, bytes);
  const std::optional<std::string> kept_form = kept.Find(name);
  if (!kept_form.has_value()) {
    DocumentText document = FindPlainText(kept, format, bytes)
                                .value_or(DocumentText{NotFound("it is not converted yet")});
    document.needs_conversion = true;
    return {std::move(document)};
  }
  ConvertedDocument conversion = FromKeptForm(*kept_form);
  DocumentText document =
      TextFrom(std::move(conversion.markdown), format, std::move(conversion.warning));
  document.kept_name = name;
  document.needs_conversion = conversion.has_complaints;
  return {std::move(document), std::move(conversion.edition)};
}

}  // namespace

Status CheckDocumentKind(std::string_view name) {
  if (!FormatOfDocument(name).empty()) return OkStatus();
  return InvalidArgument(
      "its kind is unknown; save it as .txt, .md, .pdf, .docx, .odt, .html or .epub");
}

DocumentReader::DocumentReader(const TextCache& kept) : kept_(kept) {
  WorkFolder::EraseLeftovers();
}

DocumentText DocumentReader::Find(std::string_view name, std::string_view bytes) const {
  const std::string_view format = FormatOfDocument(name);
  if (format == "text") return TextFrom(std::string(bytes), format, "");
  KeptText found = FindKeptText(kept_, format, bytes);
  if (found.edition.empty()) return std::move(found.document);
  // The scan must not wait for a slow program. Convert does, on the file's own thread.
  const StatusOr<std::string> edition = converters_.Edition(format, /*stops=*/true);
  if (edition.ok() ? *edition != found.edition : absl::IsUnavailable(edition.status())) {
    return {.status = NotFound("another release may have converted it"),
            .kept_name = found.document.kept_name,
            .needs_conversion = true};
  }
  if (!edition.ok()) found.document.needs_conversion = true;
  return std::move(found.document);
}

DocumentText DocumentReader::Convert(std::string_view name, std::string_view bytes,
                                     const std::atomic<bool>& stops) const {
  const std::string_view format = FormatOfDocument(name);
  KeptText found = FindKeptText(kept_, format, bytes);
  const StatusOr<std::string> edition = converters_.Edition(format, stops);
  if (edition.ok() && *edition == found.edition && !found.document.needs_conversion)
    return std::move(found.document);
  const StatusOr<ConvertedDocument> conversion =
      edition.ok() ? converters_.Convert(format, bytes, stops) : edition.status();
  if (conversion.ok()) {
    const std::string kept_name = KeptName(kept_, format, bytes);
    kept_.Keep(kept_name, KeptForm(*conversion));
    DocumentText document = TextFrom(conversion->markdown, format, conversion->warning);
    document.kept_name = kept_name;
    return document;
  }

  const Status& fault = conversion.status();
  DocumentText document = std::move(found.document);
  const bool is_of_earlier_release = found.edition.empty();
  // That release gave an ODT file to the same pandoc, which misreads it. Such a text is not kept, or it
  // would serve again after each start.
  const bool is_misread = is_of_earlier_release && format == "odt" && absl::IsUnimplemented(fault);
  if (!document.status.ok() || is_misread) {
    document = {.status = fault, .kept_name = is_misread ? "" : document.kept_name};
  } else if (is_of_earlier_release) {
    document.warning += fmt::format("; it has no new text: {}", MessageOf(fault));
  }
  if (absl::IsNotFound(fault)) document.missing_package = converters_.MissingPackage(format, stops);
  document.needs_conversion = !absl::IsInvalidArgument(fault);
  return document;
}

}  // namespace kvasir
