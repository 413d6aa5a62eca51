// POST /classify: the probabilities of an encoder's labels for each text, in the form of vLLM.
#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "api/generate/generation_exchange.h"
#include "api/handlers.h"
#include "api/vectors/text_packer.h"

namespace kvasir {
namespace {

class ClassifyWriter : public ReplyWriter {
 public:
  ClassifyWriter(const Generation& generation, const TextEncoderSettings& model, bool activates)
      : model_(model),
        activates_(activates),
        text_count_(generation.prompts.front().texts.size()),
        reply_({{"id", fmt::format("classify-{:016x}", generation.random)},
                {"object", "list"},
                {"created", generation.created},
                {"model", generation.model_name}}) {}

  void AddVector(size_t text, std::vector<double>&& values) override {
    const auto best = std::ranges::max_element(values) - values.begin();
    if (activates_ && (model_.is_multi_label || values.size() == 1)) {
      for (double& value : values) value = 1 / (1 + std::exp(-value));
    } else if (activates_) {
      const double most = values[best];
      double sum = 0;
      for (const double value : values) sum += std::exp(value - most);
      for (double& value : values) value = std::exp(value - most) / sum;
    }
    reply_["data"][text] = {{"index", text},
                            {"label", model_.labels[best]},
                            {"probs", values},
                            {"num_classes", values.size()}};
  }
  std::string Finish(const UsageCounts& usage) override {
    const uint64_t count = usage.prompt_tokens;
    reply_["usage"] = {{"prompt_tokens", count}, {"total_tokens", count}, {"completion_tokens", 0}};
    return DumpJson(reply_);
  }
  size_t bytes() const override { return text_count_ * (512 + 48 * model_.labels.size()); }

 private:
  const TextEncoderSettings& model_;
  const bool activates_;
  const size_t text_count_;
  Json reply_;
};

}  // namespace

void HandleClassify(const ApiCall& call) {
  const TextEncoderSettings* const encoder = call.model->encoder;
  if (encoder == nullptr || encoder->labels.empty()) return call.Fail(call.WrongModel());
  EmbeddingRequest request;
  std::optional<ApiError> error =
      ParseEmbeddingRequest(call.exchange->TakeBody(), call.schema_context(), &request);
  if (!error.has_value()) error = call.CheckModelName(request.generation.model);
  if (error.has_value()) return call.Fail(*error);
  request.generation.pooling = call.model->text->vectors().pooling;
  Generation generation = BeginGeneration(call, request.generation, 0);
  if (const auto wrong = PackTexts(call, request, &generation)) return call.Fail(*wrong);
  auto writer = std::make_unique<ClassifyWriter>(generation, *encoder, request.use_activation);
  GenerationExchange::Start(call, std::move(generation), std::move(writer));
}

}  // namespace kvasir
