// GET /info: the model's task and limits, for the clients of Text Embeddings Inference (TEI).
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "api/vectors/text_limit.h"
#include "io/url.h"
#include "protocol/openai/embedding_request.h"

namespace kvasir {
namespace {

Json LabelsJson(const std::vector<std::string>& labels) {
  Json json;
  for (size_t i = 0; i < labels.size(); ++i) {
    json["id2label"][std::to_string(i)] = labels[i];
    json["label2id"][labels[i]] = i;
  }
  return json;
}

Json ModelTypeJson(const ServedModel& model) {
  const VectorSettings& settings = model.text->vectors();
  if (model.encoder != nullptr && model.encoder->kind != EncoderKind::kEmbedder) {
    const bool ranks = model.encoder->kind == EncoderKind::kReranker;
    return {{ranks ? "reranker" : "classifier", LabelsJson(model.encoder->labels)}};
  }
  // Most chat models have logits for "yes" and "no", but no prompt that asks for a rank.
  const bool has_prompt = settings.as_messages || !settings.rerank_template.empty();
  if (model.relevance.ok() && has_prompt) return {{"reranker", LabelsJson({"LABEL_0"})}};
  constexpr const char* kByPooling[] = {"last_token", "cls", "mean", "weightedmean", "max"};
  const char* const pooling = kByPooling[Index(settings.pooling.value_or(Pooling::kLast))];
  return {{"embedding", {{"pooling", pooling}}}};
}

}  // namespace

void HandleInfo(const ApiCall& call) {
  const std::string name = QueryValue(call.request().query, "model");
  if (const auto error = call.CheckModelName(name)) return call.Fail(*error);
  const TextLimit limit(*call.model, {}, {});
  call.Reply(DumpJson(Json{{"model_id", call.ReplyName(name)},
                           {"served_model_name", call.ReplyName(name)},
                           {"model_type", ModelTypeJson(*call.model)},
                           {"max_input_length", limit.tokens},
                           {"max_batch_tokens", uint64_t{limit.tokens} * kMaxEmbeddingInputs},
                           {"max_client_batch_size", kMaxEmbeddingInputs},
                           {"auto_truncate", limit.cuts},
                           {"version", call.service.options().version}}));
}

}  // namespace kvasir
