#include "api/served_model.h"

#include <algorithm>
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
  context.max_tokens = max_tokens;
  context.tokenizer = &text->tokenizer();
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

std::optional<ApiError> PrepareInfill(const ServedModel& model, std::string_view field,
                                      GenerationParameters* parameters) {
  const std::optional<InfillMarks>& marks = model.text->infill();
  if (!marks.has_value()) {
    ApiError error =
        BadField(field,
                 "This model has no marks for filling in the middle of a text: use a model "
                 "for code, or POST /v1/completions without a suffix");
    error.code = "unsupported_parameter";
    return error;
  }
  SequenceOptions& sequence = parameters->sequence;
  for (const TokenId end : marks->ends) {
    const bool has_logit = static_cast<uint32_t>(Index(end)) < model.vocab_size;
    if (has_logit && !sequence.ignore_eos) sequence.stop_tokens.push_back(end);
  }
  return std::nullopt;
}

bool TruncatePrompt(const ServedModel& model, const GenerationParameters& parameters,
                    Prompt* prompt) {
  int64_t kept = parameters.truncate_prompt_tokens;
  if (kept < 0) {
    const uint32_t least = std::max(1u, parameters.sequence.min_new_tokens);
    const uint32_t wanted = parameters.max_tokens.value_or(least);
    kept = int64_t{model.context_tokens} - (wanted < model.context_tokens ? wanted : least);
  }
  std::vector<TokenId>& tokens = prompt->tokens;
  const int64_t dropped = std::ssize(tokens) - kept;
  if (kept <= 0 || dropped <= 0) return false;
  const Tokenizer& tokenizer = model.text->tokenizer();
  const bool keeps_first = kept > 1 && tokenizer.adds_bos() && tokens.front() == tokenizer.bos();
  const auto begin = tokens.begin() + (keeps_first ? 1 : 0);
  tokens.erase(begin, begin + dropped);
  tokens.shrink_to_fit();
  prompt->places = {};
  return true;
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
