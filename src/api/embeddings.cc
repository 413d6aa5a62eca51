// POST /v1/embeddings.
//
// An embedding comes from the hidden states of an ordinary request that generates one token. So it
// shares the engine's batches, limits and cache with all other requests.
#include <utility>

#include "api/generation_exchange.h"
#include "api/handlers.h"

namespace kvasir {
namespace {

std::vector<TokenId> EncodeForEmbedding(const Tokenizer& tokenizer, PromptInput input) {
  if (input.is_tokens) return std::move(input.tokens);
  std::vector<TokenId> tokens = tokenizer.Encode(input.text);
  // Models whose last hidden state is the embedding were trained with this token there.
  if (tokenizer.adds_eos() && tokenizer.eos().has_value()) tokens.push_back(*tokenizer.eos());
  return tokens;
}

}  // namespace

void HandleEmbeddings(const ApiCall& call) {
  EmbeddingRequest request;
  std::optional<ApiError> error =
      ParseEmbeddingRequest(call.exchange->TakeBody(), call.model->schema_context(), &request);
  if (!error.has_value()) error = call.service.CheckModelName(request.generation.model);
  for (const PromptInput& input : request.inputs) {
    if (!error.has_value()) error = CheckTextLength(*call.model, input.text, 1, "input");
  }
  if (error.has_value()) return call.Fail(*error);

  GenerationInput input;
  input.where = "input";
  input.parameters = std::move(request.generation);
  input.parameters.max_tokens = 1;
  input.embedding = request.form;
  for (PromptInput& prompt : request.inputs) {
    if (call.service.options().log_prompts) input.prompt_text += prompt.text + "\n";
    input.prompts.emplace_back().tokens =
        EncodeForEmbedding(call.model->text->tokenizer(), std::move(prompt));
  }
  GenerationExchange::Start(call, std::move(input));
}

}  // namespace kvasir
