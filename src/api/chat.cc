// Chats in any protocol: the route's protocol reads the request and writes the reply.
#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "api/generation_exchange.h"
#include "api/handlers.h"

namespace kvasir {
namespace {

std::optional<ApiError> ReadChat(const ApiCall& call, PromptUse use, ChatRequest* request,
                                 RenderedChat* chat) {
  std::optional<ApiError> error =
      call.route.protocol->read(call.exchange->TakeBody(), call.schema_context(), request);
  if (!error.has_value()) error = call.service.CheckModelName(request->generation.model);
  if (error.has_value()) return error;
  request->prompt.chat.stop = call.stop_check(request->generation.timeout_s);
  return MakePrompt(*call.model, request->prompt, call.service.LocalTime(), use, chat);
}

// Replies with an object that has the count after `members`.
void ReplyTokenCount(const ApiCall& call, std::string_view members) {
  ChatRequest request;
  RenderedChat chat;
  if (auto error = ReadChat(call, PromptUse::kLookUp, &request, &chat)) return call.Fail(*error);
  call.Reply(fmt::format(R"({{{}"input_tokens":{}}})", members, chat.prompt.tokens.size()));
}

}  // namespace

void HandleChat(const ApiCall& call) {
  const ServedModel& model = *call.model;
  ChatRequest request;
  RenderedChat chat;
  if (auto error = ReadChat(call, PromptUse::kCompute, &request, &chat)) return call.Fail(*error);
  Generation generation = BeginGeneration(call, std::move(request.generation), 1);
  GenerationParameters& parameters = generation.parameters;
  const size_t tokens = chat.prompt.tokens.size();
  const size_t room = std::max<size_t>(model.context_tokens, tokens + 1) - tokens;
  generation.fills_context = !parameters.max_tokens.has_value() || *parameters.max_tokens > room;
  if (parameters.fit_max_tokens && parameters.max_tokens.has_value()) {
    parameters.max_tokens = static_cast<uint32_t>(std::min<size_t>(*parameters.max_tokens, room));
  }
  generation.aliases = std::move(request.prompt.aliases);
  Adjustments& adjustments = request.prompt.adjustments;
  adjustments.made[Adjustments::kSimplerSchemas] = chat.fallbacks.schemas != SchemaForm::kShown;
  adjustments.made[Adjustments::kTranscript] = chat.fallbacks.transcript;
  generation.prompts.front() = std::move(chat.prompt);
  if (call.service.options().log_prompts) generation.log_text = chat.text.bytes();
  // The length comes first, so that no grammar is built for more tools than the context can hold.
  const ChatPromptInput& input = request.prompt;
  std::optional<ApiError> error = CheckPrompt(model, generation, 0, input.field, "messages");
  if (!error.has_value()) {
    size_t unenforced = 0;
    error = PrepareAnswer(model, input, chat, &parameters, &generation.answer, &adjustments,
                          &unenforced);
    call.service.metrics().CountUnenforcedKeywords(unenforced);
  }
  call.service.metrics().CountAdjustments(adjustments);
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
