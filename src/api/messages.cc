// POST /v1/messages and /v1/messages/count_tokens: Anthropic's API.
#include <utility>

#include "api/body_translation.h"
#include "api/chat_answer.h"
#include "api/handlers.h"
#include "api/messages_reply.h"
#include "api/messages_schema.h"

namespace kvasir {
namespace {

std::optional<ApiError> ParseMessagesRequest(std::string_view text, const SchemaContext& context,
                                             ChatRequest* out) {
  jinja::Value body;
  jinja::Value chat;
  std::optional<ApiError> error = ParseBody(text, &body);
  if (!error.has_value()) error = TranslateMessagesRequest(body, &chat);
  if (!error.has_value()) error = ParseChatRequest(std::move(chat), context, out);
  return error;
}

}  // namespace

void HandleMessages(const ApiCall& call) {
  ChatRequest request;
  const std::optional<ApiError> error =
      ParseMessagesRequest(call.exchange->TakeBody(), call.model->schema_context(), &request);
  if (error.has_value()) return call.Fail(*error);
  auto reply =
      std::make_unique<MessagesReply>(fmt::format("msg_{:016x}", call.service.NextRandom()),
                                      call.service.ReplyName(request.generation.model));
  AnswerChat(call, std::move(request), std::move(reply));
}

void HandleCountTokens(const ApiCall& call) {
  ChatRequest request;
  TracedText prompt;
  std::optional<ApiError> error =
      ParseMessagesRequest(call.exchange->TakeBody(), call.model->schema_context(), &request);
  if (!error.has_value()) error = RenderChat(call, request, &prompt);
  if (error.has_value()) return call.Fail(*error);
  const size_t tokens = call.model->text->tokenizer().EncodePrompt(prompt).size();
  call.Reply(fmt::format("{{\"input_tokens\":{}}}", tokens));
}

}  // namespace kvasir
