// POST /v1/embeddings, /embed and Ollama's two paths: one vector for each text, made as the model's
// file or folder says.
#include <cmath>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "api/generate/generation_exchange.h"
#include "api/handlers.h"
#include "api/vectors/text_packer.h"
#include "io/log.h"
#include "protocol/ollama/ollama.h"
#include "protocol/ollama/reply.h"
#include "protocol/ollama/schema.h"
#include "protocol/openai/embedding_reply.h"
#include "protocol/openai/embedding_request.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

OwnLengths OwnLengthsOf(const VectorSettings& settings, const std::vector<Prompt>& prompts) {
  OwnLengths lengths = {.are_one = settings.normalizes};
  if (!settings.divides_by_root) return lengths;
  for (const Prompt& prompt : prompts) {
    for (const Prompt::Text& text : prompt.texts)
      lengths.factors.push_back(std::sqrt(text.token_count - text.unpooled_tokens));
  }
  return lengths;
}

}  // namespace

void HandleEmbeddings(const ApiCall& call) {
  EmbeddingRequest request;
  request.form.is_list = std::string_view(call.route.path) == "/embed";
  const bool is_ollama = IsOllama(*call.route.protocol);
  const bool is_single = std::string_view(call.route.path) == "/api/embeddings";
  std::optional<ApiError> error =
      is_ollama ? ParseOllamaEmbedding(call.TakeBody(), call.schema_context(), is_single, &request)
                : ParseEmbeddingRequest(call.TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.CheckModelName(request.generation.model);
  if (error.has_value()) return call.Fail(*error);
  const TextEncoderSettings* const encoder = call.model->encoder;
  if (encoder && encoder->kind != EncoderKind::kEmbedder) return call.Fail(call.WrongModel());
  const VectorSettings& settings = call.model->text->vectors();
  if (!settings.problem.empty()) {
    return call.Fail(BadField("model", "{}: {}", kCannotEmbed, settings.problem));
  }
  if (request.inputs.empty()) {  // Ollama's clients load a model in this way.
    return call.Reply(MakeOllamaVectorWriter(request.generation.model, is_single, {})->Finish({}));
  }
  if (encoder == nullptr && !settings.pooling.has_value()) {
    LogOnce(
        "warning: this model has no pooling setting, so it is probably a chat model, whose "
        "embeddings are poor for search; add an embedding model to `kvasir serve`, such as "
        "sentence-transformers/all-MiniLM-L6-v2");
  }
  request.generation.max_tokens = 0;
  request.generation.pooling = settings.pooling.value_or(Pooling::kLast);
  if (request.form.dimensions == 0) request.form.dimensions = settings.dimensions;
  const size_t count = request.inputs.size();
  Generation generation = BeginGeneration(call, std::move(request.generation), 0);
  if (const auto wrong = PackTexts(call, request, &generation)) return call.Fail(*wrong);
  request.form.is_list |= is_ollama;
  auto writer = std::make_unique<EmbeddingsWriter>(generation.model_name, request.form,
                                                   OwnLengthsOf(settings, generation.prompts),
                                                   count, call.model->embedding_size);
  if (!is_ollama) return GenerationExchange::Start(call, std::move(generation), std::move(writer));
  // The reply has no "usage", in which a router would find the tokens to charge.
  size_t tokens = 0;
  for (const Prompt& prompt : generation.prompts) tokens += prompt.tokens.size();
  call.exchange->reply_headers().Add(kPromptTokensField, std::to_string(tokens));
  auto wrapped = MakeOllamaVectorWriter(generation.model_name, is_single, std::move(writer));
  GenerationExchange::Start(call, std::move(generation), std::move(wrapped));
}

}  // namespace kvasir
