// GLM-4.5 and 4.6: RoPE on half of each head, a few dense layers, and then experts with a sigmoid
// router and a shared expert. Only the large models have norms of q and k. The last layers of a
// file are for drafts. Source: arXiv:2508.06471.
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadGlm4Moe(const GgufFile& file, uint32_t /*context_tokens*/) {
  KV_RETURN_IF_ERROR(
      RefuseUnsupportedFeatures(file, "glm4moe", {"expert_count", "nextn_predict_layers"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common,
                      ReadCommonConfig(file, "glm4moe", /*partial_rope=*/true));
  Attention& attention = common.attention;
  attention.rope.pairing = RopePairing::kHalves;
  attention.qkv_bias = HasQkvBias(file);
  const std::string_view q_norm = Attention::kTensorNames[Attention::kQNorm].name;
  attention.qk_norm = file.FindTensor(LayerTensorName(0, q_norm)) != nullptr;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "glm4moe", attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  const Experts defaults = {.routing = {.scoring = ExpertScoring::kSigmoid}, .choice_bias = true};
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "glm4moe", defaults));
  ModelConfig config = common.Stacked();
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  for (Layer& layer : config.layers) layer.parts.back().norm = "post_attention_norm.weight";
  return config;
}

}  // namespace

extern const Architecture kGlm4Moe = {
    .name = "glm4moe", .read_config = ReadGlm4Moe, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
