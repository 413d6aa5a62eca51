#include "library/quote.h"

#include <algorithm>
#include <cctype>
#include <span>

#include "base/strings.h"
#include "library/parts.h"

namespace kvasir {
namespace {

constexpr uint32_t kPassageBytes = 1200;
constexpr uint32_t kMinSentenceBytes = 40, kMaxSentenceBytes = 600;
// These need no space after them.
constexpr std::string_view kOtherFullStops[] = {"。", "！", "？", "।", "؟"};

uint32_t BytesOf(std::string_view text) { return static_cast<uint32_t>(text.size()); }

bool IsLowerOrDigit(char byte) {
  return (byte >= 'a' && byte <= 'z') || (byte >= '0' && byte <= '9');
}

// As in "J." and "Dr.". `text` is what stands before the dot.
bool EndsWithAbbreviation(std::string_view text) {
  const std::string_view word = text.substr(text.find_last_of(" \n.(") + 1);
  return !word.empty() && word.size() <= 2 && std::isupper(static_cast<uint8_t>(word.front())) != 0;
}

// Lines of plain text also end within sentences. A list's item or a table's row begins another one.
bool BeginsBlock(std::string_view line) {
  const std::string_view rest = line.substr(std::min(line.find_first_not_of(" \t\r"), line.size()));
  const size_t digits = std::min(rest.find_first_not_of("0123456789"), rest.size());
  if (digits > 0) return rest.substr(digits).starts_with(". ");
  return rest.starts_with('\n') || rest.starts_with('|') || rest.starts_with('#') ||
         rest.starts_with("- ") || rest.starts_with("* ");
}

// REQUIRES: `before` is not empty.
bool EndsSentence(std::string_view before, std::string_view after) {
  const char last = before.back();
  if (last == '\n') return BeginsBlock(after);
  if (static_cast<uint8_t>(last) >= 0x80) {
    return std::ranges::any_of(kOtherFullStops,
                               [before](std::string_view stop) { return before.ends_with(stop); });
  }
  if (last != '.' && last != '!' && last != '?') return false;
  const std::string_view next = TrimLeft(after);
  return next.size() < after.size() && !next.empty() && !IsLowerOrDigit(next.front()) &&
         !EndsWithAbbreviation(before.substr(0, before.size() - 1));
}

// The pieces of `text`, which lies in the text of `part`.
void AddPieces(const ChosenPart& part, std::string_view text, uint32_t max_bytes,
               std::vector<Quote>* pieces) {
  auto begin = static_cast<uint32_t>(text.data() - part.text().data());
  for (const Document::Part& piece : CutIntoParts(text, max_bytes, BytesOf)) {
    pieces->push_back({part, begin, begin + BytesOf(piece.text)});
    begin = pieces->back().end;
  }
}

void AddSentencesOfPage(const ChosenPart& part, std::string_view page, std::vector<Quote>* found) {
  for (page = Trim(page); !page.empty();) {
    // Even a short piece ends before a heading.
    const size_t heading = page.substr(0, kMinSentenceBytes + 1).find("\n#");
    size_t end =
        std::min<size_t>(heading != page.npos ? heading + 1 : kMinSentenceBytes, page.size());
    while (end < page.size() && !EndsSentence(page.substr(0, end), page.substr(end))) ++end;
    AddPieces(part, page.substr(0, end), kMaxSentenceBytes, found);
    page = TrimLeft(page.substr(end));
  }
}

uint32_t StartOfPart(const ChosenPart& part) {
  uint32_t start = 0;
  for (const Document::Part& earlier : std::span(part.document->parts).first(part.number))
    start += BytesOf(earlier.text);
  return start;
}

}  // namespace

uint32_t Quote::Page() const {
  const std::vector<uint32_t>& starts = part.document->page_starts;
  return static_cast<uint32_t>(std::ranges::upper_bound(starts, StartOfPart(part) + begin) -
                               starts.begin());
}

Source Quote::AsSource() const { return {part.document->name, Page(), std::string(text())}; }

std::vector<Quote> PassagesOf(const ChosenPart& part) {
  std::vector<Quote> passages;
  AddPieces(part, part.text(), kPassageBytes, &passages);
  return passages;
}

std::vector<Quote> SentencesOf(const ChosenPart& part) {
  const std::string_view text = part.text();
  const uint32_t start = StartOfPart(part);
  std::vector<Quote> sentences;
  size_t begin = 0;
  for (const uint32_t page_start : part.document->page_starts) {
    if (page_start <= start + begin || page_start >= start + text.size()) continue;
    AddSentencesOfPage(part, text.substr(begin, page_start - start - begin), &sentences);
    begin = page_start - start;
  }
  AddSentencesOfPage(part, text.substr(begin), &sentences);
  for (Quote& sentence : sentences) {
    sentence.begin = sentence.end - BytesOf(TrimLeft(sentence.text()));
    sentence.end = sentence.begin + BytesOf(TrimRight(sentence.text()));
  }
  std::erase_if(sentences, [](const Quote& sentence) { return sentence.begin == sentence.end; });
  return sentences;
}

}  // namespace kvasir
