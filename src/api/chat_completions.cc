// POST /v1/chat/completions, and what it shares with the other chat protocols.
#include <algorithm>
#include <utility>

#include "api/chat_answer.h"
#include "api/generation_exchange.h"
#include "api/handlers.h"

namespace kvasir {

std::optional<ApiError> RenderChat(const ApiCall& call, const ChatRequest& request,
                                   TracedText* prompt) {
  std::optional<ApiError> error = call.service.CheckModelName(request.generation.model);
  if (!error.has_value())
    error = RenderPrompt(*call.model, request.prompt, call.service.LocalTime(), prompt);
  if (error.has_value()) return error;
  return CheckTextLength(*call.model, prompt->view(), std::nullopt, "messages");
}

void AnswerChat(const ApiCall& call, ChatRequest request, std::unique_ptr<BlockReply> reply) {
  TracedText prompt;
  std::optional<ApiError> error = RenderChat(call, request, &prompt);
  if (error.has_value()) return call.Fail(*error);
  GenerationInput input;
  input.where = "messages";
  input.chat = true;
  input.parameters = std::move(request.generation);
  error =
      PrepareAnswer(*call.model, request.prompt, prompt.view(), &input.parameters, &input.answer);
  if (error.has_value()) return call.Fail(*error);
  // Only what the template wrote can become a control token, whatever the messages spell.
  GenerationPrompt& tokens = input.prompts.emplace_back();
  tokens.tokens = call.model->text->tokenizer().EncodePrompt(prompt);
  std::optional<uint32_t>& max_tokens = input.parameters.max_tokens;
  if (reply != nullptr && max_tokens.has_value()) {
    // Clients of Anthropic's API must give a limit, and many give the highest of its models.
    const size_t prompt_tokens = tokens.tokens.size();
    const size_t room =
        std::max<size_t>(call.model->context_tokens, prompt_tokens + 1) - prompt_tokens;
    max_tokens = static_cast<uint32_t>(std::min<size_t>(*max_tokens, room));
  }
  input.reply = std::move(reply);
  if (call.service.options().log_prompts) input.prompt_text = prompt.bytes();
  GenerationExchange::Start(call, std::move(input));
}

void HandleChatCompletion(const ApiCall& call) {
  ChatRequest request;
  const std::optional<ApiError> error =
      ParseChatRequest(call.exchange->TakeBody(), call.model->schema_context(), &request);
  if (error.has_value()) return call.Fail(*error);
  AnswerChat(call, std::move(request), nullptr);
}

}  // namespace kvasir
