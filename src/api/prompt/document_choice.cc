#include "api/prompt/document_choice.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "api/handlers.h"
#include "api/prompt/named_start.h"
#include "api/prompt/quoted_chat.h"
#include "base/strings.h"
#include "library/document_name.h"
#include "library/library.h"

namespace kvasir {
namespace {

// Templates such as SmolLM3's obey these words anywhere in a system message.
constexpr std::string_view kTemplateSwitches[] = {"/think", "/no_think", "/system_override"};

constexpr size_t kDocumentTagDigits = 16;

}  // namespace

void NameDocuments(const std::string& asked, ApiCall* call) {
  call->documents = std::make_shared<const NamedDocuments>(
      NamedDocuments{asked, DocumentName(call->named_prompt->PathIn(asked).value_or(""))});
}

std::optional<ApiError> CheckDocumentIsNotErased(const ApiCall& call) {
  const NamedDocuments* const named = call.documents.get();
  if (named == nullptr || named->library == nullptr ||
      named->library->clear_count() == named->clear_count)
    return std::nullopt;
  const auto is_erased = [named](const std::shared_ptr<const Document>& document) {
    return named->library->HasErased(*document, named->clear_count);
  };
  if (std::ranges::none_of(named->reading.DocumentsRead(), is_erased)) return std::nullopt;
  ApiError error = ModelNotFound(Excerpt(named->asked));
  error.message =
      "The answer's document was changed or deleted, and a clear has erased its old text";
  return error;
}

std::string TagOfPart(const ChosenPart& part) {
  return fmt::format("{}p{}", part.document->text_digest.substr(0, kDocumentTagDigits),
                     part.number + 1);
}

std::string TagsOfReading(const ChatReading& reading) {
  std::string quoted;
  for (const ChatReading::Turn& turn : reading.turns) {
    quoted += turn.note;
    for (const Quote& quote : turn.quotes)
      quoted.append(quote.part.document->name).append(1, '\0').append(quote.text());
  }
  std::string tags;
  if (!quoted.empty()) tags += "-q" + ToHex(DigestOfText(quoted)).substr(0, kDocumentTagDigits);
  if (reading.part.has_value()) tags += "-" + TagOfPart(*reading.part);
  return tags;
}

std::string BatchTagsOf(const ChatReading& reading) {
  return JoinTexts(reading.DocumentsRead(), " ", [](const std::shared_ptr<const Document>& one) {
    return fmt::format("{} {}", ToHex(DigestOfText(one->name)).substr(0, kDocumentTagDigits),
                       one->text_digest.substr(0, kDocumentTagDigits));
  });
}

void SetDocumentText(const ApiCall& call, ChatPromptInput* input) {
  const std::optional<ChosenPart>& part = call.documents->reading.part;
  const std::string& instruction = call.named_prompt->text;
  input->named_text = std::make_shared<const std::string>(
      part.has_value()
          ? TextOfPart(*call.model, instruction, *part)
          : fmt::format(
                "{}\n\nNo document of the library matches the question. Say so, and do not guess.",
                WithoutOuterSpace(instruction)));
  if (part.has_value()) input->document = part->document->name;
  ChatQuotes quotes = {{call.documents, &call.documents->reading}, QuestionsIn(input->chat)};
  // Only a bookmark for another request has more turns. Its digest will not fit.
  if (quotes.reading->turns.size() > quotes.questions.size()) return;
  quotes.questions.erase(quotes.questions.begin(),
                         quotes.questions.end() - std::ssize(quotes.reading->turns));
  input->quotes = std::make_shared<const ChatQuotes>(std::move(quotes));
}

void DisarmSwitches(const ServedModel& model, std::string* text) {
  if (!model.chat_template.has_value()) return;
  for (const std::string_view word : kTemplateSwitches) {
    if (model.chat_template->source().find(word) == std::string::npos) continue;
    for (size_t at = text->find(word); at != std::string::npos; at = text->find(word, at))
      text->insert(at + 1, " ");
  }
}

std::string TextOfPart(const ServedModel& model, const std::string& instruction,
                       const ChosenPart& part) {
  const Document& document = *part.document;
  std::string text = "Document: " + document.name;
  if (document.parts.size() > 1)
    text += fmt::format(", part {} of {}", part.number + 1, document.parts.size());
  text += "\n\n";
  text += WithoutOuterSpace(part.text());
  DisarmSwitches(model, &text);
  return fmt::format("{}\n\n{}", WithoutOuterSpace(instruction), text);
}

std::string_view DateTextOfLibraries(const ServedModel& model) {
  const bool is_dated = model.chat_template.has_value() && model.chat_template->MayPrintToday({});
  return is_dated ? "see below" : "";
}

}  // namespace kvasir
