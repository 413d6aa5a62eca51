// Chooses the document of a library for a chat, and makes the system text that has it.
// Thread: the exchange's strand, unless noted otherwise.
#ifndef KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_
#define KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_

#include <memory>
#include <optional>
#include <string>

#include "api/call.h"
#include "library/library.h"
#include "protocol/chat_request.h"

namespace kvasir {

// The documents that a request names as its model.
struct NamedDocuments {
  std::shared_ptr<const LibraryView> view;  // It has an index.
  std::string path;                         // As for LibraryView::Within.
};

// Sets the `named_text` and `document` of `input`. REQUIRES: the call has documents.
std::optional<ApiError> ChooseDocument(const ApiCall& call, ChatPromptInput* input);

// The system text for one part, after the library's instruction. Thread: any.
std::string TextOfPart(const ServedModel& model, const std::string& instruction,
                       const ChosenPart& part);

// The ChatInput::date_text for a library's chats; empty if the template prints no date that changes.
// The true date then follows the document, so that its KV outlasts the day. Thread: any.
std::string_view DateTextOfLibraries(const ServedModel& model);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_
