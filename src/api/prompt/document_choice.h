// Chooses the document of a library for a chat, and makes the system text that has it.
// Thread: the exchange's strand, unless noted otherwise.
#ifndef KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_
#define KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_

#include <memory>
#include <optional>
#include <span>
#include <string>

#include "api/call.h"
#include "library/library_view.h"
#include "protocol/chat_request.h"

namespace kvasir {

class Library;

// The documents that a request names as its model.
struct NamedDocuments {
  std::string asked;  // That name.
  std::string path;   // As for LibraryView::Within.
  // WithDocument sets the rest. An answer that fails over gets no view.
  std::shared_ptr<const LibraryView> view = nullptr;
  std::optional<ChosenPart> part = std::nullopt;  // nullopt: no document matches.
  std::shared_ptr<const Library> library = nullptr;
  uint64_t clear_count = 0;  // The library's, from before the part was chosen.
};

// An answer may finish with an old text, but not after a clear of its library.
std::optional<ApiError> CheckDocumentIsNotErased(const ApiCall& call);

// The part with which an answer that fails over has begun, even if its file has changed since.
// nullopt for any other call, and if this server does not know that text.
std::optional<ChosenPart> PartOfBegunAnswer(const ApiCall& call, const Library& library);

// LibraryView::Choose within the call's documents. An answer that has begun keeps its document, even
// if this server has further ones by now.
LibraryChoice ChooseForCall(const ApiCall& call, const LibraryView& view,
                            std::span<const std::string> questions);

// Sets the `named_text` and `document` of `input`. REQUIRES: the call has passed WithDocument.
void SetDocumentText(const ApiCall& call, ChatPromptInput* input);

// For an answer's fingerprint. It changes with the text. Thread: any.
std::string TagOfPart(const ChosenPart& part);
// The value of kDocumentField. Thread: any.
std::string BatchTagsOf(const Document& document);

// The system text for one part, after the library's instruction. Thread: any.
std::string TextOfPart(const ServedModel& model, const std::string& instruction,
                       const ChosenPart& part);

// The ChatInput::date_text for a library's chats; empty if the template prints no date that changes.
// The true date then follows the document, so that its KV outlasts the day. Thread: any.
std::string_view DateTextOfLibraries(const ServedModel& model);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_
