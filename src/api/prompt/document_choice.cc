#include "api/prompt/document_choice.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "api/handlers.h"
#include "api/handover/bookmarks.h"
#include "api/prompt/named_start.h"
#include "api/served_library.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// Templates such as SmolLM3's obey these words anywhere in a system message.
constexpr std::string_view kTemplateSwitches[] = {"/think", "/no_think", "/system_override"};

void DisarmSwitches(const ServedModel& model, std::string* text) {
  if (!model.chat_template.has_value()) return;
  for (const std::string_view word : kTemplateSwitches) {
    if (model.chat_template->source().find(word) == std::string::npos) continue;
    for (size_t at = text->find(word); at != std::string::npos; at = text->find(word, at))
      text->insert(at + 1, " ");
  }
}

std::vector<std::string> QuestionsOf(const ChatInput& chat) {
  std::vector<std::string> questions;
  if (!chat.messages.is(jinja::Kind::kSequence)) return questions;
  for (const jinja::Value& message : chat.messages.items()) {
    if (StringMember(message, "role") == "user")
      questions.emplace_back(StringMember(message, "content"));
  }
  return questions;
}

// An answer that fails over keeps its document, even if this server has further ones by now.
StatusOr<std::optional<ChosenPart>> ChoosePart(const ApiCall& call, const ChatInput& chat) {
  const auto& [view, path] = *call.documents;
  const std::vector<std::string> questions = QuestionsOf(chat);
  StatusOr<std::optional<ChosenPart>> part = view->Choose(path, questions);
  if (!part.ok() || call.begun == nullptr) return part;
  const std::string begun(call.named_prompt->PathIn(call.begun->model_name).value_or(""));
  const auto named = view->Within(begun);
  const bool names_one = !named.empty() && named.front()->name == begun;
  if (!names_one || (part->has_value() && (*part)->document->name == begun)) return part;
  return view->Choose(begun, questions);
}

ApiError DocumentNotFound(const std::string& asked, std::string_view cause) {
  ApiError error = ModelNotFound(Excerpt(asked));
  error.message = fmt::format("There is no document '{}': {}", Excerpt(asked), cause);
  return error;
}

}  // namespace

std::optional<ApiError> FindNamedDocuments(const std::string& asked, ApiCall* call) {
  const NamedPrompt& prompt = *call->named_prompt;
  const NamedDocuments named = {call->service.FindLibrary(prompt.name)->view(),
                                DocumentName(prompt.PathIn(asked).value_or(""))};
  if (named.view->index == nullptr)
    return LibraryIsUnread(prompt.name, named.view->problem, &call->exchange->reply_headers());
  const auto documents = named.view->Within(named.path);
  if (documents.empty() && !named.path.empty()) {
    return DocumentNotFound(asked,
                            fmt::format("GET /v1/documents?model={} lists them", prompt.name));
  }
  const bool names_one = !documents.empty() && documents.front()->name == named.path;
  if (names_one && documents.front()->parts.empty() &&
      call->route.endpoint != ApiEndpoint::kDocuments)
    return DocumentNotFound(asked, "its file is skipped, because " + documents.front()->problem);
  call->documents = std::make_shared<const NamedDocuments>(named);
  return std::nullopt;
}

std::optional<ApiError> ChooseDocument(const ApiCall& call, ChatPromptInput* input) {
  const StatusOr<std::optional<ChosenPart>> chosen = ChoosePart(call, input->chat);
  if (!chosen.ok()) return ErrorFromStatus(chosen.status());
  const std::optional<ChosenPart>& part = *chosen;
  const std::string& instruction = call.named_prompt->text;
  input->named_text = std::make_shared<const std::string>(
      part.has_value()
          ? TextOfPart(*call.model, instruction, *part)
          : fmt::format(
                "{}\n\nNo document of the library matches the question. Say so, and do not guess.",
                WithoutOuterSpace(instruction)));
  if (part.has_value()) input->document = part->document->name;
  return std::nullopt;
}

std::string TextOfPart(const ServedModel& model, const std::string& instruction,
                       const ChosenPart& part) {
  const Document& document = *part.document;
  std::string text = "Document: " + document.name;
  if (document.parts.size() > 1)
    text += fmt::format(", part {} of {}", part.number + 1, document.parts.size());
  text += "\n\n";
  text += WithoutOuterSpace(document.parts[part.number].text);
  DisarmSwitches(model, &text);
  return fmt::format("{}\n\n{}", WithoutOuterSpace(instruction), text);
}

std::string_view DateTextOfLibraries(const ServedModel& model) {
  const bool is_dated = model.chat_template.has_value() && model.chat_template->MayPrintToday({});
  return is_dated ? "see below" : "";
}

}  // namespace kvasir
