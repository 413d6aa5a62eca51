// Chooses the document of a library for a chat, and makes the system text that has it.
// Thread: the exchange's strand, unless noted otherwise.
#ifndef KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_
#define KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_

#include <memory>
#include <optional>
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
  ChatReading reading = {};
  std::shared_ptr<const Library> library = nullptr;
  uint64_t clear_count = 0;  // The library's, from before the texts were chosen.
};

// An answer may finish with an old text, but not after a clear of its library.
std::optional<ApiError> CheckDocumentIsNotErased(const ApiCall& call);

// Sets the `named_text`, `document` and `quotes` of `input`. REQUIRES: the call has passed WithDocument.
void SetDocumentText(const ApiCall& call, ChatPromptInput* input);

// It changes with the text. Thread: any.
std::string TagOfPart(const ChosenPart& part);
// For an answer's fingerprint: a tag for the quotes and one for the part, each after a dash, if it has them.
std::string TagsOfReading(const ChatReading& reading);
// The value of kDocumentField. Thread: any.
std::string BatchTagsOf(const ChatReading& reading);

// Breaks up the words of a document that the chat template would obey. Thread: any.
void DisarmSwitches(const ServedModel& model, std::string* text);

// The system text for one part, after the library's instruction. Thread: any.
std::string TextOfPart(const ServedModel& model, const std::string& instruction,
                       const ChosenPart& part);

// The ChatInput::date_text for a library's chats; empty if the template prints no date that changes.
// The true date then follows the document, so that its KV outlasts the day. Thread: any.
std::string_view DateTextOfLibraries(const ServedModel& model);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_DOCUMENT_CHOICE_H_
