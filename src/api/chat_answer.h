// Answers a chat request, whichever protocol it came in. Chat completions, messages and responses
// are translations onto this one function.
#ifndef KVASIR_API_CHAT_ANSWER_H_
#define KVASIR_API_CHAT_ANSWER_H_

#include <memory>
#include <optional>

#include "api/block_reply.h"
#include "api/call.h"
#include "api/openai_schema.h"

namespace kvasir {

// The prompt of a chat request as its template writes it, checked.
std::optional<ApiError> RenderChat(const ApiCall& call, const ChatRequest& request,
                                   TracedText* prompt);

// Replies now if the request cannot be served, later otherwise.
// `reply` gives the answer its form; nullptr stands for OpenAI's chat completions.
void AnswerChat(const ApiCall& call, ChatRequest request, std::unique_ptr<BlockReply> reply);

}  // namespace kvasir

#endif  // KVASIR_API_CHAT_ANSWER_H_
