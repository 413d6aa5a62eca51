// POST /v1/responses: OpenAI's Responses API, without stored state.
#include "api/body_translation.h"
#include "api/chat_answer.h"
#include "api/handlers.h"
#include "api/responses_reply.h"
#include "api/responses_schema.h"

namespace kvasir {

void HandleResponses(const ApiCall& call) {
  jinja::Value body;
  jinja::Value chat;
  ChatRequest request;
  std::optional<ApiError> error = ParseBody(call.exchange->TakeBody(), &body);
  if (!error.has_value()) error = TranslateResponsesRequest(body, &chat);
  if (!error.has_value()) {
    error = ParseChatRequest(std::move(chat), call.model->schema_context(), &request);
  }
  if (error.has_value()) return call.Fail(*error);
  auto reply = std::make_unique<ResponsesReply>(fmt::format("{:016x}", call.service.NextRandom()),
                                                call.service.ReplyName(request.generation.model),
                                                call.service.UnixTime(), RepeatedSettings(body));
  AnswerChat(call, std::move(request), std::move(reply));
}

}  // namespace kvasir
