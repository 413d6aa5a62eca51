#include "api/served_model.h"

#include <ctime>
#include <string_view>
#include <utility>

#include "api/protocols/request_fields.h"

namespace kvasir {

SchemaContext ServedModel::schema_context() const {
  SchemaContext context;
  context.vocab_size = vocab_size;
  context.embedding_size = embedding_size;
  context.sampling = sampling;
  context.sort_tools = sort_tools;
  context.developer_is_system =
      !chat_template.has_value() || chat_template->source().find("developer") == std::string::npos;
  context.grammars = grammars.get();
  return context;
}

std::optional<ApiError> MakePrompt(const ServedModel& model, const ChatPromptInput& input,
                                   const std::tm& now, PromptUse use, RenderedChat* out) {
  if (!model.chat_template.has_value()) {
    return BadField(
        input.field,
        "This model has no chat template: use /v1/completions, or start the server with "
        "--chat-template FILE");
  }
  ChatInput chat = input.chat;
  chat.now = now;
  PromptOptions options = {.continue_final_message = input.continue_final_message};
  if (use >= PromptUse::kLookUp) options.context_tokens = model.context_tokens;
  if (use == PromptUse::kCompute) options.places = model.engine->wanted_places();
  StatusOr<RenderedChat> rendered =
      use == PromptUse::kText
          ? RenderChat(*model.chat_template, chat, input.continue_final_message)
          : PromptOfChat(*model.chat_template, model.text->tokenizer(), chat, options);
  if (!rendered.ok()) {
    return RefusedField(input.field, "The chat template refuses these messages", rendered.status());
  }
  if (const std::optional<uint64_t> least = rendered->too_many_tokens) {
    ApiError error = model.TooLong(*least, 1, "messages", /*at_least=*/true);
    error.param = input.field;
    return error;
  }
  *out = *std::move(rendered);
  return std::nullopt;
}

ApiError ServedModel::TooLong(uint64_t prompt_tokens, uint64_t completion_tokens,
                              std::string_view where, bool at_least) const {
  ApiError error =
      ContextLengthExceeded(context_tokens, prompt_tokens, completion_tokens, where, at_least);
  if (unlimited_context_tokens > 0) {
    error.message += fmt::format(
        " It is this server's KV memory that holds no more; the model itself has a context of {} "
        "tokens.",
        unlimited_context_tokens);
  }
  return error;
}

std::optional<ApiError> CheckTextLength(const ServedModel& model, std::string_view text,
                                        std::optional<uint32_t> max_tokens,
                                        std::string_view where) {
  const uint64_t least = LeastTokens(model.text->tokenizer(), text, model.context_tokens);
  const uint64_t completion = max_tokens.value_or(1);
  if (least == 0 || least + completion <= model.context_tokens) return std::nullopt;
  return model.TooLong(least, completion, where, /*at_least=*/true);
}

}  // namespace kvasir
