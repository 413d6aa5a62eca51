// POST /v1/rerank: how well each of many documents answers a query.
//
// For a decoder, each document has a prompt of its own, which asks for the last hidden state. All
// begin with the query, so the engine computes that once and then finds it in the cache.
#include "api/protocols/rerank/rerank.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "api/generation_exchange.h"
#include "api/handlers.h"
#include "api/vectors/encoder_texts.h"
#include "api/vectors/framed_prompts.h"

namespace kvasir {
namespace {

constexpr const char* kCannotRank = "This model cannot rank documents";

std::optional<ApiError> FillRerankPrompts(const ApiCall& call, const RerankRequest& request,
                                          Generation* out) {
  const ServedModel& model = *call.model;
  const StopCheck stop = call.stop_check(out->parameters.timeout_s);
  const std::optional<uint32_t> cut = model.TruncatedLength(out->parameters);
  const auto check_length = [&](std::string_view text, std::string_view field) {
    return cut.has_value() ? std::nullopt : CheckTextLength(model, text, 0, field);
  };
  if (auto error = check_length(request.query, "query")) return error;
  const StatusOr<FramedPrompts> prompts =
      FramedPrompts::ForRanking(model, request.query, request.instruction, stop);
  if (!prompts.ok()) return RefusedField("model", kCannotRank, prompts.status());
  if (call.service.options().log_prompts) out->log_text = request.query;
  for (size_t i = 0; i < request.documents.size(); ++i) {
    if (stop()) return TimedOut();
    const std::string field = fmt::format("{}[{}]", request.form.field(), i);
    if (request.max_document_tokens == 0) {
      if (auto error = check_length(request.documents[i], field)) return error;
    }
    StatusOr<Prompt> prompt =
        prompts->For(request.documents[i], cut.value_or(UINT32_MAX), request.max_document_tokens);
    if (!prompt.ok()) return RefusedField(field, fmt::format("'{}'", field), prompt.status());
    out->prompts[i] = *std::move(prompt);
    if (auto error = CheckPrompt(model, *out, i, field, "query and document")) return error;
    if (call.service.options().log_prompts) out->log_text += '\n' + request.documents[i];
  }
  return std::nullopt;
}

}  // namespace

void HandleRerank(const ApiCall& call) {
  RerankRequest request;
  std::optional<ApiError> error = ParseRerankRequest(call.exchange->TakeBody(), &request);
  if (!error.has_value()) error = call.service.CheckModelName(request.generation.model);
  if (error.has_value()) return call.Fail(*error);
  const StatusOr<RelevanceHead>& head = call.model->relevance;
  const TextEncoderSettings* const encoder = call.model->encoder;
  if (encoder && encoder->kind != EncoderKind::kReranker) return call.Fail(call.WrongModel());
  if (!encoder && !head.ok()) return call.Fail(RefusedField("model", kCannotRank, head.status()));
  request.generation.max_tokens = 0;
  request.generation.pooling = Pooling::kLast;
  Generation generation =
      BeginGeneration(call, std::move(request.generation), request.documents.size());
  error = (encoder ? FillEncoderPairs : FillRerankPrompts)(call, request, &generation);
  if (error.has_value()) return call.Fail(*error);
  auto writer = std::make_unique<RerankWriter>(generation, encoder ? nullptr : &*head, request.form,
                                               std::move(request.documents));
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
