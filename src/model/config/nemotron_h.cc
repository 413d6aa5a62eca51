// Nemotron-H and Nemotron 3: each layer is one part: Mamba-2, attention without RoPE, or a
// feed-forward network with squared ReLU and no gate. In models with experts, those take the place
// of the networks, with sigmoid scores and a shared expert. Source: arXiv:2504.03624.
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/recurrent_keys.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadNemotronLayers(const GgufFile& file, std::string_view name,
                                         bool has_experts) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, name,
      {"attention.layer_norm_epsilon", "nextn_predict_layers", has_experts ? "expert_count" : ""}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadHybridConfig(file, name));
  common.attention.rope = {};
  common.feed_forward.activation = Activation::kSquaredRelu;
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  KV_ASSIGN_OR_RETURN(const Mamba2 mamba, ReadMamba2(file, name));
  ModelConfig config = common.Stacked();
  UseWhereNoKvHeads(mamba, config);
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    std::vector<Part>& parts = config.layers[i].parts;
    if (common.sizes[i].d_ffn != 0) parts.front().operation = parts.back().operation;
    parts.pop_back();
  }
  return config;
}

StatusOr<ModelConfig> ReadNemotronH(const GgufFile& file, uint32_t) {
  return ReadNemotronLayers(file, "nemotron_h", /*has_experts=*/false);
}

StatusOr<ModelConfig> ReadNemotronHMoe(const GgufFile& file, uint32_t) {
  KV_ASSIGN_OR_RETURN(ModelConfig config,
                      ReadNemotronLayers(file, "nemotron_h_moe", /*has_experts=*/true));
  Experts defaults;
  defaults.routing.scoring = ExpertScoring::kSigmoid;
  defaults.activation = Activation::kSquaredRelu;
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "nemotron_h_moe", defaults));
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

}  // namespace

extern const Architecture kNemotronH = {.name = "nemotron_h", .read_config = ReadNemotronH};
extern const Architecture kNemotronHMoe = {.name = "nemotron_h_moe",
                                           .read_config = ReadNemotronHMoe};

}  // namespace kvasir
