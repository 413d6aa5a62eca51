#include "library/convert/pdf_pages.h"

#include <utf8proc.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <set>
#include <utility>

#include "base/strings.h"
#include "io/text_file.h"
#include "library/convert/converter.h"
#include "library/convert/work_folder.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// MuPDF's HTML, from its body on, as a series of tags and characters.
class MupdfMarkup {
 public:
  explicit MupdfMarkup(std::string_view html)
      : rest_(html.substr(std::min(html.find("<body"), html.size()))) {}

  // False at the end.
  bool Next() {
    if (rest_.empty()) return false;
    size_t size = DecodeUtf8(rest_, 0).length;
    if (rest_.front() == '<') size = std::min(rest_.find('>'), rest_.size() - 1) + 1;
    if (rest_.front() == '&') size = std::min(rest_.find(';'), rest_.size() - 1) + 1;
    piece_ = rest_.substr(0, size);
    rest_.remove_prefix(size);
    return true;
  }

  std::string_view piece() const { return piece_; }
  bool is_tag() const { return piece_.front() == '<'; }
  bool is_digit() const { return piece_.front() >= '0' && piece_.front() <= '9'; }

  // Entities with a name give '&'.
  int32_t character() const {
    if (!piece_.starts_with("&#x")) return static_cast<int32_t>(DecodeUtf8(piece_, 0).code_point);
    return ParseNumber<int32_t>(piece_.substr(3, piece_.size() - 4), 16).value_or(0);
  }

 private:
  std::string_view rest_, piece_;
};

// As root, MuPDF 1.21 would replace the link /dev/stdout, and it takes "-" for the name of a file.
StatusOr<Converted> RunMupdf(std::string_view pdf, const char* format,
                             const std::atomic<bool>& stops) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<WorkFolder> folder, WorkFolder::Create());
  const std::string path = folder->path() + "/pages";
  KV_ASSIGN_OR_RETURN(
      Converted converted,
      RunConverter({kMupdf.command, "convert", "-F", format, "-o", path, "/dev/stdin"}, pdf, stops,
                   {.output_bytes = kMaxTextBytes}));
  StatusOr<std::string> html = ReadBinary(path, kMaxTextBytes);
  if (!html.ok()) return Internal("{} has written no text", kMupdf.command);
  converted.text = *std::move(html);
  return converted;
}

// MuPDF sees that a character is raised by comparing it with the first of its line. So it misses a
// footnote's own mark, and "¹20 days" becomes "120 days". Only the format `html` has lines and sizes.
struct LeadingMarks {
  size_t digit_count = 0;  // Counts across all pages.
  std::set<size_t>
      numbers;  // The digits that are marks. The document's first digit has the number 0.
};

LeadingMarks FindLeadingMarks(std::string_view html) {
  constexpr double kMaxMarkSize =
      0.85;  // In a scan's text, the sizes of equal characters vary a little.
  constexpr std::string_view kSizeKey = "font-size:";
  LeadingMarks marks;
  double size = 0, leading_size = 0;
  bool is_leading =
      false;  // So far, the line has only digits of one size, and commas between them.
  std::vector<size_t> leading_digits;
  for (MupdfMarkup markup(html); markup.Next();) {
    const std::string_view piece = markup.piece();
    if (piece.starts_with("<p")) {
      is_leading = true;
      leading_digits.clear();
    }
    if (const size_t at = piece.find(kSizeKey); at != std::string_view::npos) {
      const std::string_view value = piece.substr(at + kSizeKey.size());
      size = ParseNumber<double>(value.substr(0, value.find("pt"))).value_or(0);
    }
    if (markup.is_tag() || (piece == " " && leading_digits.empty())) continue;
    if (leading_digits.empty()) leading_size = size;
    if (is_leading && leading_size < kMaxMarkSize * size && piece != " ")
      marks.numbers.insert(leading_digits.begin(), leading_digits.end());
    is_leading = is_leading && size == leading_size && (markup.is_digit() || piece == ",");
    if (!markup.is_digit()) continue;
    if (is_leading) leading_digits.push_back(marks.digit_count);
    ++marks.digit_count;
  }
  return marks;
}

// Fonts are left out: their marks would divide words, and pandoc drops all markup within <tt>.
// MuPDF takes all text of 12 points for a heading of the third level.
std::string_view TagForPandoc(std::string_view tag) {
  if (tag == "<h3>") return "<p>";
  if (tag == "</h3>") return "</p>";
  constexpr std::string_view kDropped[] = {"<b>",   "</b>",   "<i>",     "</i>",   "<tt>",
                                           "</tt>", "</div>", "</body>", "</html>"};
  const bool is_dropped =
      std::ranges::count(kDropped, tag) > 0 || tag.starts_with("<div") || tag.starts_with("<img");
  return is_dropped ? "" : tag;
}

// The pages of the format `xhtml`, and what they have.
struct PageTally {
  std::vector<std::string> pages;
  std::vector<bool> has_text;
  size_t digit_count = 0;
  size_t letter_count = 0;
  size_t right_to_left_count = 0;
};

void AddCharacter(const MupdfMarkup& markup, const LeadingMarks& marks, PageTally* tally) {
  constexpr int32_t kSoftHyphen = 0xAD;
  const int32_t character = markup.character();
  const utf8proc_property_t& property = *utf8proc_get_property(character);
  std::string& page = tally->pages.back();
  if (markup.is_digit() && marks.numbers.contains(tally->digit_count)) {
    page += fmt::format("<sup>{}</sup>", markup.piece());
  } else if (character == kSoftHyphen) {
    page += '-';  // Some fonts give their hyphen this code. A PDF has it only where it is drawn.
  } else if (character >= 0xFDD0 && character <= 0xFDEF) {
    page += kReplacementUtf8;  // A noncharacter could pass for the mark between two pages.
  } else {
    page += markup.piece();
  }
  if (markup.is_digit()) ++tally->digit_count;
  // utf8proc numbers the letters, the marks and the digits in this order.
  if (property.category < UTF8PROC_CATEGORY_LU || property.category > UTF8PROC_CATEGORY_NO) return;
  tally->has_text.back() = true;
  if (property.category > UTF8PROC_CATEGORY_LO) return;
  ++tally->letter_count;
  if (property.bidi_class == UTF8PROC_BIDI_CLASS_R || property.bidi_class == UTF8PROC_BIDI_CLASS_AL)
    ++tally->right_to_left_count;
}

PageTally TallyPages(std::string_view xhtml, const LeadingMarks& marks) {
  PageTally tally;
  for (MupdfMarkup markup(xhtml); markup.Next();) {
    if (markup.piece().starts_with("<div id=\"page")) {
      tally.pages.emplace_back();
      tally.has_text.push_back(false);
    }
    if (tally.pages.empty()) continue;
    if (markup.is_tag()) {
      tally.pages.back() += TagForPandoc(markup.piece());
    } else {
      AddCharacter(markup, marks, &tally);
    }
  }
  for (std::string& page : tally.pages) page = ReplaceAll(page, "</sup><sup>", "");
  return tally;
}

// Empty if all pages have text.
std::string WarningOfEmptyPages(const std::vector<bool>& has_text) {
  constexpr size_t kMaxNamedPages = 10;
  std::vector<std::string> numbers;
  for (size_t i = 0; i < has_text.size(); ++i) {
    if (!has_text[i]) numbers.push_back(std::to_string(i + 1));
  }
  const size_t count = numbers.size();
  if (count == 0) return "";
  if (count == has_text.size()) return "a scan needs OCR first";
  if (count == 1)
    return fmt::format("page {} has no text; a scan needs OCR first", numbers.front());
  numbers.resize(std::min(count, kMaxNamedPages));
  return fmt::format(
      "pages {}{} have no text; a scan needs OCR first", JoinTexts(numbers, ", "),
      count > kMaxNamedPages ? fmt::format(" and {} more", count - kMaxNamedPages) : "");
}

}  // namespace

StatusOr<PdfPages> ReadPdfPages(std::string_view pdf, const ProgramRelease& mupdf,
                                const std::atomic<bool>& stops) {
  KV_ASSIGN_OR_RETURN(Converted paragraphs, RunMupdf(pdf, "xhtml", stops));
  KV_ASSIGN_OR_RETURN(const Converted lines, RunMupdf(pdf, "html", stops));
  const LeadingMarks marks = FindLeadingMarks(lines.text);
  PageTally tally = TallyPages(paragraphs.text, marks);
  if (!marks.numbers.empty() && tally.digit_count != marks.digit_count)
    return InvalidArgument("the marks of its footnotes cannot be told from its numbers");
  PdfPages read = {std::move(tally.pages), std::move(paragraphs.complaints)};
  if (tally.right_to_left_count > 0 && mupdf.IsOld()) {
    const std::string fault =
        fmt::format("{} reverses its right-to-left text; {}", mupdf.Name(), mupdf.HowToUpgrade());
    if (2 * tally.right_to_left_count > tally.letter_count) return Unimplemented("{}", fault);
    read.omissions.push_back(fault);
  }
  if (std::string warning = WarningOfEmptyPages(tally.has_text); !warning.empty())
    read.omissions.push_back(std::move(warning));
  return read;
}

}  // namespace kvasir
