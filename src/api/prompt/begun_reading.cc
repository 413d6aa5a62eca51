#include "api/prompt/begun_reading.h"

#include <span>
#include <vector>

#include "api/handlers.h"
#include "api/handover/bookmark_text.h"
#include "api/handover/bookmarks.h"
#include "api/prompt/document_choice.h"
#include "library/document_name.h"
#include "library/library.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxBookmarkedCount = 64;  // Of turns, and of one turn's quotes.

void PutQuotes(std::string* out, std::span<const Quote> quotes) {
  PutNumbers(out, quotes.size());
  for (const Quote& quote : quotes) {
    PutText(out, quote.part.document->name);
    PutText(out, TagOfPart(quote.part));
    PutNumbers(out, quote.begin, quote.end);
  }
}

// A part of a document with this name, whose tag stands between dashes in `tags`.
std::optional<ChosenPart> FindTaggedPart(const Library& library, std::string_view name,
                                         std::string_view tags) {
  for (const std::shared_ptr<const Document>& version : library.VersionsOf(name)) {
    for (ChosenPart part = {version}; part.number < version->parts.size(); ++part.number) {
      if (tags.find(fmt::format("-{}-", TagOfPart(part))) != std::string_view::npos) return part;
    }
  }
  return std::nullopt;
}

// False if a text is unknown, or the bookmark is damaged.
bool TakeQuotes(BookmarkReader& reader, const Library& library, std::vector<Quote>* quotes) {
  quotes->resize(reader.Number(kMaxBookmarkedCount));
  for (Quote& quote : *quotes) {
    const std::string name = reader.Text();
    const std::optional<ChosenPart> part =
        FindTaggedPart(library, name, fmt::format("-{}-", reader.Text()));
    if (!part.has_value()) return false;
    quote = {*part, reader.Small(part->text().size()), reader.Small(part->text().size())};
    if (quote.begin >= quote.end || FindInvalidUtf8(quote.text()).has_value()) return false;
  }
  return !reader.failed();
}

}  // namespace

std::string BookmarkOfQuotes(const ApiCall& call) {
  const ChatReading& reading = call.documents->reading;
  std::string bookmark;
  PutNumbers(&bookmark, reading.part.has_value(), reading.turns.size());
  for (const ChatReading::Turn& turn : reading.turns) {
    PutText(&bookmark, turn.note);
    PutQuotes(&bookmark, turn.quotes);
  }
  PutQuotes(&bookmark, reading.sources);
  return bookmark;
}

std::optional<ChatReading> ReadingOfBegunAnswer(const ApiCall& call, const Library& library) {
  if (!FailsOver(call) || call.route.endpoint == ApiEndpoint::kDocuments) return std::nullopt;
  const std::string name =
      DocumentName(call.named_prompt->PathIn(call.begun->model_name).value_or(""));
  ChatReading reading = {FindTaggedPart(library, name, call.begun->fingerprint)};
  if (call.begun->quotes.empty())  // A server of 0.14.0 has begun it.
    return reading.part.has_value() ? std::optional(reading) : std::nullopt;
  BookmarkReader reader(call.begun->quotes);
  if (reader.Number(1) != uint64_t{reading.part.has_value()}) return std::nullopt;
  reading.turns.resize(reader.Number(kMaxBookmarkedCount));
  for (ChatReading::Turn& turn : reading.turns) {
    turn.note = reader.Text();
    if (!TakeQuotes(reader, library, &turn.quotes)) return std::nullopt;
  }
  if (!TakeQuotes(reader, library, &reading.sources)) return std::nullopt;
  return reading;
}

}  // namespace kvasir
