#include "api/served_model.h"

#include <algorithm>
#include <string_view>
#include <utility>

#include "protocol/request_fields.h"

namespace kvasir {

SchemaContext ServedModel::schema_context() const {
  SchemaContext context;
  context.vocab_size = vocab_size;
  context.embedding_size = embedding_size;
  context.sampling = sampling;
  context.ollama_sampling = ollama_sampling;
  context.has_seed = has_seed;
  context.stops = stops;
  context.thinks = chat_template && !chat_template->answer_format().thoughts.open.empty();
  context.max_tokens = max_tokens;
  context.is_limit_of_model = is_limit_of_model;
  context.tokenizer = &text->tokenizer();
  context.sort_tools = sort_tools;
  context.truncates = truncates;
  context.developer_is_system =
      !chat_template.has_value() || chat_template->source().find("developer") == std::string::npos;
  context.grammars = grammars.get();
  context.sees_images = sees_images();
  context.other_roles = takes_other_roles;
  context.shows_documents =
      chat_template && chat_template->source().find("documents") != std::string::npos;
  return context;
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

std::optional<ApiError> CheckInfill(const ServedModel& model, std::string_view field) {
  if (model.text->infill().has_value()) return std::nullopt;
  ApiError error = BadField(field,
                            "This model has no fill-in-the-middle (FIM) tokens: use a model for "
                            "code, or POST /v1/completions without a suffix");
  error.code = "unsupported_parameter";
  return error;
}

void AddInfillEnds(const ServedModel& model, SequenceOptions* sequence) {
  for (const TokenId end : model.text->infill()->ends) {
    const bool has_logit = static_cast<uint32_t>(Index(end)) < model.vocab_size;
    if (has_logit && !sequence->ignore_eos) sequence->stop_tokens.push_back(end);
  }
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
  int64_t dropped = std::ssize(tokens) - kept;
  if (kept <= 0 || dropped <= 0) return false;
  prompt->places = {};
  if (parameters.keeps_prompt_start) {
    while (!prompt->images.empty() && prompt->images.back().end() > kept) {
      kept = std::min<int64_t>(kept, prompt->images.back().offset);
      prompt->images.pop_back();
    }
    tokens.resize(kept);
    tokens.shrink_to_fit();
    return true;
  }
  const Tokenizer& tokenizer = model.text->tokenizer();
  const bool keeps_first = kept > 1 && tokenizer.adds_bos() && tokens.front() == tokenizer.bos();
  const int first = keeps_first ? 1 : 0;
  std::vector<PromptImage> images;
  for (PromptImage& image : prompt->images) {
    if (image.offset < first + dropped) {
      dropped = std::max<int64_t>(dropped, image.end() - first);
    } else {
      image.offset -= dropped;
      images.push_back(std::move(image));
    }
  }
  prompt->images = std::move(images);
  tokens.erase(tokens.begin() + first, tokens.begin() + first + dropped);
  tokens.shrink_to_fit();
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

uint32_t CountTextTokens(const Tokenizer& tokenizer, std::string_view text) {
  std::vector<TokenId> tokens;
  tokenizer.EncodeContinuation(text, &tokens);
  return static_cast<uint32_t>(tokens.size());
}

}  // namespace kvasir
