// POST /v1/embeddings: one vector for each text, made as the model's file or folder says.
#include <algorithm>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "api/generation_exchange.h"
#include "api/handlers.h"
#include "api/protocols/openai/embedding_reply.h"
#include "api/protocols/openai/embedding_request.h"
#include "api/vectors/encoder_texts.h"
#include "api/vectors/framed_prompts.h"

namespace kvasir {
namespace {

constexpr const char* kCannotEmbed = "This model's embeddings cannot be computed";

// Token ids are taken as they are. A text gets what the model was trained with: its prompt in front,
// and the appended tokens, which stay even if the text is cut.
StatusOr<Prompt> PromptToEmbed(const TextModel& model, PromptInput input, bool add_special,
                               size_t max_tokens, const StopCheck& stop) {
  const VectorSettings& settings = model.vectors();
  std::vector<TokenId> tokens = std::move(input.tokens);
  if (!input.is_tokens) {
    input.text.insert(0, settings.prompt);
    KV_ASSIGN_OR_RETURN(tokens,
                        model.tokenizer().Encode(input.text, {.add_bos = add_special}, stop));
  }
  if (!input.is_tokens && add_special) {
    const size_t room = max_tokens - std::min(max_tokens, settings.appended.size());
    tokens.resize(std::min(tokens.size(), room));
    tokens.insert(tokens.end(), settings.appended.begin(), settings.appended.end());
  }
  tokens.resize(std::min(tokens.size(), max_tokens));
  tokens.shrink_to_fit();
  return Prompt{std::move(tokens)};
}

// Stops at the first text that does not fit, so that a refusal is quick.
std::optional<ApiError> FillEmbeddingPrompts(const ApiCall& call, std::vector<PromptInput> inputs,
                                             bool add_special, Generation* out) {
  const ServedModel& model = *call.model;
  const StopCheck stop = call.stop_check(out->parameters.timeout_s);
  const std::optional<uint32_t> cut = model.TruncatedLength(out->parameters);
  const uint32_t max_tokens = cut.value_or(UINT32_MAX);
  std::optional<FramedPrompts> frame;
  if (model.text->vectors().as_messages) {
    StatusOr<FramedPrompts> made = FramedPrompts::ForEmbedding(model, stop);
    if (!made.ok()) return RefusedField("model", kCannotEmbed, made.status());
    frame = *std::move(made);
  }
  for (size_t i = 0; i < inputs.size(); ++i) {
    if (i > 0 && stop()) return TimedOut();
    if (!cut.has_value()) {
      if (auto error = CheckTextLength(model, inputs[i].text, 0, "input")) return error;
    }
    if (call.service.options().log_prompts) out->log_text += (i > 0 ? "\n" : "") + inputs[i].text;
    StatusOr<Prompt> prompt =
        frame.has_value() && !inputs[i].is_tokens
            ? frame->For(inputs[i].text, max_tokens)
            : PromptToEmbed(*model.text, std::move(inputs[i]), add_special, max_tokens, stop);
    if (!prompt.ok()) return RefusedField("input", "'input'", prompt.status());
    out->prompts[i] = *std::move(prompt);
    if (auto error = CheckPrompt(model, *out, i, "input", "input")) return error;
  }
  return std::nullopt;
}

}  // namespace

void HandleEmbeddings(const ApiCall& call) {
  EmbeddingRequest request;
  std::optional<ApiError> error =
      ParseEmbeddingRequest(call.exchange->TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.service.CheckModelName(request.generation.model);
  if (error.has_value()) return call.Fail(*error);
  const TextEncoderSettings* const encoder = call.model->encoder;
  if (encoder && encoder->kind != EncoderKind::kEmbedder) return call.Fail(call.WrongModel());
  const VectorSettings& settings = call.model->text->vectors();
  if (!settings.problem.empty()) {
    return call.Fail(BadField("model", "{}: {}", kCannotEmbed, settings.problem));
  }
  request.generation.max_tokens = 0;
  request.generation.pooling = settings.pooling.value_or(Pooling::kLast);
  const size_t count = request.inputs.size();
  Generation generation = BeginGeneration(call, std::move(request.generation), count);
  error = encoder ? FillEncoderTexts(call, request, &generation)
                  : FillEmbeddingPrompts(call, std::move(request.inputs), request.add_special,
                                         &generation);
  if (error.has_value()) return call.Fail(*error);
  auto writer = std::make_unique<EmbeddingsWriter>(generation.model_name, request.form, count,
                                                   call.model->embedding_size);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
