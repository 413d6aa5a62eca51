// The tools of a request to OpenAI's Responses API: those in "tools", and those that items of the
// input have loaded. Tools that run on OpenAI's servers are left out, because agents offer them with
// every request. Thread: pure function.
#ifndef KVASIR_PROTOCOL_RESPONSES_TOOLS_H_
#define KVASIR_PROTOCOL_RESPONSES_TOOLS_H_

#include <optional>

#include "protocol/chat_request.h"
#include "protocol/error.h"
#include "text/jinja/value.h"

namespace kvasir {

std::optional<ApiError> ReadResponsesTools(const jinja::Value& body, ChatPromptInput* out);

// 400 for a new conversation that has only hosted tools. It exists for them, and its client would take
// the model's invention for the result of a search. REQUIRES: `prompt` has its tools and messages.
std::optional<ApiError> CheckHasOwnTool(const jinja::Value& body, const ChatPromptInput& prompt);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_RESPONSES_TOOLS_H_
