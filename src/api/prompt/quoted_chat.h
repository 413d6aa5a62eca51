// Puts a library's quotes before the questions of a chat, as far as the context has room.
// Thread: any.
#ifndef KVASIR_API_PROMPT_QUOTED_CHAT_H_
#define KVASIR_API_PROMPT_QUOTED_CHAT_H_

#include <memory>
#include <vector>

#include "api/served_model.h"
#include "engine/prompts/prompt_of_chat.h"
#include "library/chat_reading.h"
#include "protocol/chat_request.h"

namespace kvasir {

struct ChatQuotes {
  std::shared_ptr<const ChatReading> reading;
  // The messages that its turns belong to. They are known by their addresses, wherever they move.
  std::vector<jinja::Value> questions;
};

// The user's messages, without an agent's reminders.
std::vector<jinja::Value> QuestionsIn(const ChatInput& chat);

// Adds `input.quotes` to `chat`, which has been truncated if that is needed, and sets `input.sources`.
// A text is quoted once. If the answer would lack room, the oldest quotes are left out.
void AddQuotes(const ServedModel& model, const PromptOptions& options, ChatPromptInput& input,
               ChatInput* chat);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_QUOTED_CHAT_H_
