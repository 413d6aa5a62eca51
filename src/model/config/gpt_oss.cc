// gpt-oss: experts with a clamped activation, attention sinks, and biases nearly everywhere. Every
// second layer has a window, beginning with the first. YaRN does not round its limits; files have no
// key for that. Source: the model card, arXiv:2508.10925.
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadGptOss(const GgufFile& file, uint32_t /*context_tokens*/) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "gpt-oss", {"expert_count"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "gpt-oss"));
  Attention& attention = common.attention;
  attention.rope.pairing = RopePairing::kHalves;
  attention.qkv_bias = attention.output_bias = attention.sinks = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "gpt-oss", attention.rope));
  attention.rope.yarn.rounds = false;
  KV_ASSIGN_OR_RETURN(
      const Experts experts,
      ReadExperts(file, "gpt-oss", {.activation = Activation::kClampedSilu, .biases = true}));
  ModelConfig config = common.Stacked();
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  KV_ASSIGN_OR_RETURN(const uint32_t window, ReadLayerWindow(file, config, /*fallback=*/0));
  KV_ASSIGN_OR_RETURN(const std::vector<bool> windowed,
                      ReadWindowPattern(file, config, /*fallback=*/2));
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    if (windowed[i]) config.layers[i].Find<Attention>()->window = window;
    config.layers[i].parts.back().norm = "post_attention_norm.weight";
  }
  return config;
}

}  // namespace

extern const Architecture kGptOss = {
    .name = "gpt-oss", .read_config = ReadGptOss, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
