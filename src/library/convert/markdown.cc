#include "library/convert/markdown.h"

#include <algorithm>
#include <cctype>
#include <utility>
#include <vector>

#include "base/strings.h"

namespace kvasir {
namespace {

constexpr std::string_view kAlphanumerics =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

StatusOr<Converted> RunPandoc(std::string_view bytes, std::string_view format, bool has_title,
                              const ProgramRelease& pandoc, const std::atomic<bool>& stops) {
  // With native_divs, pandoc would keep only a page's <main>.
  const bool is_html = format == "html" || format == "epub";
  // Without --sandbox, a document could make pandoc read other files and URLs.
  std::vector<std::string> command = {
      kPandoc.command, "--sandbox", "--wrap=none", is_html ? "--to=gfm+fancy_lists" : "--to=gfm",
      fmt::format("--from={}{}", format, is_html ? "-native_divs-native_spans" : "")};
  if (has_title) command.emplace_back("--standalone");
  StatusOr<Converted> converted = RunConverter(command, bytes, stops);
  if (absl::IsFailedPrecondition(converted.status())) {
    return MakeStatus(StatusCode::kFailedPrecondition, "{}; it is {}, so {}",
                      MessageOf(converted.status()), pandoc.Name(), pandoc.HowToUpgrade());
  }
  if (converted.ok()) std::erase(converted->text, '\0');
  return converted;
}

// A backslash before a letter or a digit is no escape. REQUIRES: there is no code and no formula.
std::string WithoutEscapes(std::string_view markdown) {
  std::string text;
  for (size_t at = 0; at < markdown.size(); ++at) {
    const auto next = static_cast<unsigned char>(at + 1 < markdown.size() ? markdown[at + 1] : 'a');
    if (markdown[at] == '\\' && next < 0x80 && std::isalnum(next) == 0) ++at;
    text += markdown[at];
  }
  return text;
}

// pandoc writes a paragraph's "2." as "2\.", and "(a)" as "\(a\)", so that they begin no list.
std::string WithPlainLabel(std::string_view line) {
  const std::string_view word = line.substr(0, line.find(' '));
  const size_t end = std::min(
      word.find_first_not_of(kAlphanumerics, word.starts_with("\\(") ? 2 : 0), word.size());
  const bool is_label = end > 0 && (word.substr(end) == "\\." || word.substr(end) == "\\)");
  return is_label ? WithoutEscapes(word).append(line.substr(word.size())) : std::string(line);
}

// Whether the line has only an anchor, the edge of a section or a list, or the widths of columns.
bool IsLayoutLine(std::string_view line) {
  if (TrimLeft(line) == "<!-- -->") return true;
  constexpr std::string_view kStarts[] = {"<col", "</colgroup", "<section", "</section",
                                          "<span id="};
  const auto begins_line = [line](std::string_view start) { return line.starts_with(start); };
  if (std::ranges::none_of(kStarts, begins_line)) return false;
  const std::string_view rest = line.substr(line.find('>') + 1);
  return rest.empty() || rest == "</span>";
}

std::string TidyMarkdown(std::string_view markdown) {
  std::string text;
  bool is_code = false;
  for (const std::string_view line : SplitList(TrimRight(markdown), '\n')) {
    if (line.starts_with("```")) is_code = !is_code;
    const bool is_second_gap = line.empty() && (text.empty() || text.ends_with("\n\n"));
    if (!is_code && (is_second_gap || IsLayoutLine(line))) continue;
    text.append(is_code ? std::string(line) : WithPlainLabel(line)).push_back('\n');
  }
  return text;
}

}  // namespace

StatusOr<Converted> MarkdownOf(std::string_view bytes, std::string_view format,
                               const ProgramRelease& pandoc, const std::atomic<bool>& stops) {
  KV_ASSIGN_OR_RETURN(Converted converted,
                      RunPandoc(bytes, format, /*has_title=*/true, pandoc, stops));
  converted.text = TidyMarkdown(converted.text);
  return converted;
}

StatusOr<Converted> MarkdownOfPages(std::span<const std::string> pages,
                                    const ProgramRelease& pandoc, const std::atomic<bool>& stops) {
  // pandoc needs several hundred times its input in memory, so a long book goes in pieces.
  constexpr size_t kPieceBytes = size_t{512} << 10;
  Converted whole;
  while (!pages.empty()) {
    std::string html;
    for (; !pages.empty() && html.size() < kPieceBytes; pages = pages.subspan(1))
      html += fmt::format("<p>{}</p>{}", kPageMark, pages.front());
    KV_ASSIGN_OR_RETURN(Converted piece,
                        RunPandoc(html, "html", /*has_title=*/false, pandoc, stops));
    if (!whole.text.empty()) whole.text += '\n';
    whole.text += WithoutEscapes(piece.text);
    if (whole.complaints.empty()) whole.complaints = std::move(piece.complaints);
  }
  return whole;
}

std::string WithoutPictures(std::string_view text) {
  constexpr std::string_view kStart = "data:image/", kEncoding = ";base64,";
  constexpr size_t kMaxTypeBytes = 64, kMaxWordBytes = 64;
  const auto is_base64 = [](unsigned char c) {
    return std::isalnum(c) != 0 || c == '+' || c == '/' || c == '=';
  };
  std::string rest;
  for (size_t at = text.find(kStart); at != std::string_view::npos; at = text.find(kStart)) {
    rest += text.substr(0, at);
    text.remove_prefix(at);
    const std::string_view head = text.substr(0, kStart.size() + kMaxTypeBytes);
    const size_t encoding_at = head.substr(0, head.find_first_of(" \n")).find(kEncoding);
    const std::string_view data =
        encoding_at == std::string_view::npos ? "" : text.substr(encoding_at + kEncoding.size());
    const auto data_bytes =
        static_cast<size_t>(std::ranges::find_if_not(data, is_base64) - data.begin());
    // Prose may name such an address, and go on with a word.
    const bool is_address = rest.ends_with("](") || rest.ends_with("=\"") ||
                            rest.ends_with("]: ") || rest.ends_with("]: <");
    const bool is_picture = data_bytes > (is_address ? 0 : kMaxWordBytes);
    if (!is_picture) rest += kStart;
    text = is_picture ? data.substr(data_bytes) : text.substr(kStart.size());
  }
  return rest += text;
}

}  // namespace kvasir
