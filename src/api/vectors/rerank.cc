// POST /v1/rerank: how well each of many documents answers a query.
//
// For a decoder, each document has a prompt of its own, which asks for the last hidden state. All
// begin with the query, so the engine computes that once and then finds it in the cache.
#include "protocol/rerank/rerank.h"

#include <memory>
#include <optional>
#include <utility>

#include "api/generate/generation_exchange.h"
#include "api/handlers.h"
#include "api/vectors/text_packer.h"

namespace kvasir {

void HandleRerank(const ApiCall& call) {
  RerankRequest request;
  // Cohere's API cuts long documents, and its clients have no field to ask for that.
  if (std::string_view(call.route.path) == "/v2/rerank") request.texts.cuts = true;
  std::optional<ApiError> error = ParseRerankRequest(call.exchange->TakeBody(), &request);
  if (!error.has_value()) error = call.CheckModelName(request.generation.model);
  if (error.has_value()) return call.Fail(*error);
  const StatusOr<RelevanceHead>& head = call.model->relevance;
  const TextEncoderSettings* const encoder = call.model->encoder;
  if (encoder && encoder->kind != EncoderKind::kReranker) return call.Fail(call.WrongModel());
  if (!encoder && !head.ok()) return call.Fail(RefusedField("model", kCannotRank, head.status()));
  request.generation.max_tokens = 0;
  request.generation.pooling = encoder ? call.model->text->vectors().pooling : Pooling::kLast;
  Generation generation = BeginGeneration(call, std::move(request.generation), 0);
  if (const auto wrong = PackPairs(call, request, &generation)) return call.Fail(*wrong);
  auto writer = std::make_unique<RerankWriter>(
      generation, encoder ? nullptr : &*head, request.form,
      std::move(request.shown.empty() ? request.documents : request.shown));
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
