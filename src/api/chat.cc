// Chats in any protocol: the route's protocol reads the request and writes the reply.
#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "api/generation_exchange.h"
#include "api/handlers.h"
#include "api/prompt/answer_headers.h"
#include "api/prompt/system_prompt.h"

namespace kvasir {
namespace {

// A chat request, with its prompt as the template writes it and as tokens.
struct TokenizedChat {
  ChatRequest request;
  TracedText text;
  GenerationPrompt prompt;
};

std::optional<ApiError> ReadChat(const ApiCall& call, TokenizedChat* out) {
  const ServedModel& model = *call.model;
  ChatRequest& request = out->request;
  std::optional<ApiError> error =
      call.route.protocol->read(call.exchange->TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.service.CheckModelName(request.generation.model);
  if (error.has_value()) return error;
  const StopCheck& stop = request.prompt.chat.stop = call.stop_check(request.generation.timeout_s);
  const std::tm now = call.service.LocalTime();
  error = RenderPrompt(model, request.prompt, now, &out->text, &request.prompt.adjustments);
  if (error.has_value()) return error;
  error = CheckTextLength(model, out->text.view(), std::nullopt, "messages");
  if (error.has_value()) {
    error->param = request.prompt.field;
    return error;
  }
  // Only what the template wrote can become a control token, whatever the messages spell.
  StatusOr<std::vector<TokenId>> tokens =
      model.text->tokenizer().EncodePrompt(out->text, /*add_bos=*/true, stop);
  if (!tokens.ok()) return ErrorFromStatus(tokens.status());
  out->prompt.tokens = *std::move(tokens);
  if (model.engine->has_states()) {
    const AnswerHeaders headers =
        FindAnswerHeaders(model, request.prompt, now, out->text.view(), out->prompt.tokens);
    out->prompt.turn_tokens = headers.turn_tokens;
    out->prompt.header_tokens = headers.header_tokens;
  }
  if (model.engine->evicts_windows() || model.engine->has_states()) {
    out->prompt.system_tokens =
        SystemPromptTokens(model, request.prompt, now, out->prompt.tokens, stop);
  }
  return std::nullopt;
}

// Replies with an object that has the count after `members`.
void ReplyTokenCount(const ApiCall& call, std::string_view members) {
  TokenizedChat chat;
  if (const std::optional<ApiError> error = ReadChat(call, &chat)) return call.Fail(*error);
  call.Reply(fmt::format(R"({{{}"input_tokens":{}}})", members, chat.prompt.tokens.size()));
}

}  // namespace

void HandleChat(const ApiCall& call) {
  const ServedModel& model = *call.model;
  TokenizedChat chat;
  if (const std::optional<ApiError> error = ReadChat(call, &chat)) return call.Fail(*error);
  Generation generation = BeginGeneration(call, std::move(chat.request.generation), 1);
  GenerationParameters& parameters = generation.parameters;
  const size_t tokens = chat.prompt.tokens.size();
  const size_t room = std::max<size_t>(model.context_tokens, tokens + 1) - tokens;
  generation.fills_context = !parameters.max_tokens.has_value() || *parameters.max_tokens > room;
  if (parameters.fit_max_tokens && parameters.max_tokens.has_value()) {
    parameters.max_tokens = static_cast<uint32_t>(std::min<size_t>(*parameters.max_tokens, room));
  }
  generation.aliases = std::move(chat.request.prompt.aliases);
  call.service.metrics().CountAdjustments(chat.request.prompt.adjustments);
  generation.prompts.front() = std::move(chat.prompt);
  if (call.service.options().log_prompts) generation.log_text = chat.text.bytes();
  // The length comes first, so that no grammar is built for more tools than the context can hold.
  const ChatPromptInput& input = chat.request.prompt;
  std::optional<ApiError> error = CheckPrompt(model, generation, 0, input.field, "messages");
  if (!error.has_value()) {
    size_t unenforced = 0;
    error =
        PrepareAnswer(model, input, chat.text.view(), &parameters, &generation.answer, &unenforced);
    call.service.metrics().CountUnenforcedKeywords(unenforced);
  }
  if (error.has_value()) return call.Fail(*error);
  parameters.answer_schema.reset();  // It is in the grammar, and takes many times its text.
  if (!parameters.no_store) {
    generation.comparison = call.service.recent_chats().Add(
        model.root(call.service.SaltOf(call.tenant, parameters.cache_salt)),
        ChatOutline(input.chat, generation.prompts.front().tokens));
  }
  std::unique_ptr<ReplyWriter> writer = call.route.protocol->make_writer(generation);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

void HandleCountTokens(const ApiCall& call) { ReplyTokenCount(call, ""); }

void HandleInputTokens(const ApiCall& call) {
  ReplyTokenCount(call, R"("object":"response.input_tokens",)");
}

}  // namespace kvasir
