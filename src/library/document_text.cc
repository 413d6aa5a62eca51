#include "library/document_text.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "io/charset.h"
#include "io/text_file.h"
#include "library/converter.h"
#include "library/search_words.h"
#include "protocol/inline_file.h"

namespace kvasir {
namespace {

struct DocumentKind {
  std::string_view extension;
  std::string_view format;  // "text", "pdf", or a reader of pandoc.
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

// pandoc ignores the charset that a page declares, and takes all but UTF-8 for Latin-1.
StatusOr<std::string> PageAsUtf8(std::string bytes) {
  constexpr size_t kHeadBytes = 1024;  // The HTML standard wants the declaration there.
  constexpr std::string_view kKey = "charset=";
  std::string declared = LowerCase(std::string_view(bytes).substr(0, kHeadBytes));
  declared.erase(0, declared.find(kKey));
  declared.resize(std::min(declared.size(), declared.find_first_of("\"'>/; \n", kKey.size() + 1)));
  // A declaration that can be read as ASCII is not in UTF-16, so the standard takes that for UTF-8.
  if (declared.find("utf-16") != std::string::npos) declared.clear();
  return DecodeCharset(std::move(bytes), DeclaredCharset(declared));
}

std::vector<std::string> ConverterFor(std::string_view format) {
  if (format == "pdf") return {"pdftotext", "-enc", "UTF-8", "-", "-"};
  // Without --sandbox, a document could make pandoc read other files and URLs. Without raw_html, a wide
  // table would become the word [TABLE], and without --standalone, the title would be lost.
  return {"pandoc",       "--sandbox",  fmt::format("--from={}", format), "--to=plain+raw_html",
          "--standalone", "--wrap=none"};
}

StatusOr<std::string> ConvertDocument(std::string bytes, std::string_view format,
                                      const std::atomic<bool>& stops) {
  if (format == "html") {
    KV_ASSIGN_OR_RETURN(bytes, PageAsUtf8(std::move(bytes)));
  }
  StatusOr<std::string> text = RunConverter(ConverterFor(format), bytes, stops);
  if (!absl::IsNotFound(text.status())) return text;
  return NotFound("{}; install the package {}", MessageOf(text.status()),
                  format == "pdf" ? "poppler-utils" : "pandoc");
}

// Editors export Markdown with pictures in base64, which cost thousands of tokens each.
std::string WithoutPictures(std::string_view text) {
  std::string rest;
  for (size_t at = text.find("data:image/"); at != text.npos; at = text.find("data:image/")) {
    rest += text.substr(0, at);
    text.remove_prefix(std::min(text.find_first_of(")>\"' \n", at), text.size()));
  }
  return rest += text;
}

DocumentText TextFrom(std::string bytes, std::string_view format) {
  if (format != "text") {
    std::ranges::replace(bytes, '\f', '\n');  // Between the pages of a PDF.
    std::erase(bytes, '\0');                  // For a glyph without a character.
  }
  const StatusOr<std::string> whole = DecodeText(std::move(bytes), LineEnds::kUnify);
  if (!whole.ok()) return {.status = whole.status()};
  std::string text = WithoutPictures(*whole);
  if (!SearchWords(text, /*max_count=*/1).empty()) return {.text = std::move(text)};
  return {.status = InvalidArgument("it has no text{}",
                                    format == "pdf" ? "; a scan needs OCR first" : "")};
}

}  // namespace

Status CheckDocumentKind(std::string_view name) {
  if (!FormatOfDocument(name).empty()) return OkStatus();
  return InvalidArgument(
      "its kind is unknown; save it as .txt, .md, .pdf, .docx, .odt, .html or .epub");
}

DocumentText DocumentReader::Find(std::string_view name, std::string_view bytes) const {
  const std::string_view format = FormatOfDocument(name);
  if (format == "text") return TextFrom(std::string(bytes), format);
  const std::string kept_name = kept_.NameOfText(JoinTexts(ConverterFor(format), " "), bytes);
  std::optional<std::string> kept = kept_.Find(kept_name);
  if (!kept.has_value())
    return {.status = NotFound("it is not converted yet"), .needs_conversion = true};
  DocumentText text = TextFrom(*std::move(kept), format);
  text.kept_name = kept_name;
  return text;
}

DocumentText DocumentReader::Convert(std::string_view name, std::string_view bytes,
                                     const std::atomic<bool>& stops) const {
  const std::string_view format = FormatOfDocument(name);
  const StatusOr<std::string> converted = ConvertDocument(std::string(bytes), format, stops);
  if (!converted.ok()) {
    DocumentText failure = {.status = converted.status()};
    failure.needs_conversion = failure.status.code() != StatusCode::kInvalidArgument;
    if (absl::IsNotFound(failure.status))
      failure.missing_package = format == "pdf" ? "poppler-utils" : "pandoc";
    return failure;
  }
  DocumentText text = TextFrom(*converted, format);
  text.kept_name = kept_.NameOfText(JoinTexts(ConverterFor(format), " "), bytes);
  kept_.Keep(text.kept_name, *converted);
  return text;
}

StatusOr<std::string> ReadDocumentText(const DocumentFile& file, const std::atomic<bool>& stops,
                                       const PromptFolder& converted, std::string* converted_name) {
  KV_ASSIGN_OR_RETURN(const std::string bytes, ReadDocumentFile(file));
  const DocumentReader reader(converted);
  DocumentText text = reader.Find(file.name, bytes);
  if (text.needs_conversion) text = reader.Convert(file.name, bytes, stops);
  *converted_name = text.kept_name;
  KV_RETURN_IF_ERROR(text.status);
  return std::move(text.text);
}

}  // namespace kvasir
