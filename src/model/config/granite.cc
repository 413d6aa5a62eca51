// Granite 3 and 4, dense: as Llama, with four constant scales that the file gives. They multiply
// the embeddings, the scores and what each part adds, and divide the logits. The converter gives
// Granite 4 models without recurrent layers this architecture, with keys for such layers that mean
// nothing here. Granite MoE has routed experts in place of the feed-forward networks.
// Granite 4 H has Mamba-2 in place of attention in most layers, and may have experts with a shared one.
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/recurrent_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadScaledLlama(const GgufFile& file, std::string_view architecture,
                                      bool hybrid = false) {
  const auto key = [&](std::string_view name) { return fmt::format("{}.{}", architecture, name); };
  KV_ASSIGN_OR_RETURN(CommonConfig common,
                      ReadCommonConfig(file, architecture, /*partial_rope=*/false, hybrid));
  Attention& attention = common.attention;
  attention.rope.pairing = RopePairing::kInterleaved;
  attention.qkv_bias = HasQkvBias(file);
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, architecture, attention.rope));
  // Granite's files use this key to say whether the model has RoPE at all.
  KV_ASSIGN_OR_RETURN(const bool turns, file.GetBoolOr(key("rope.scaling.finetuned"), true));
  if (!turns) attention.rope = {};
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));

  KV_ASSIGN_OR_RETURN(common.model.embedding_scale,
                      ReadPositiveOr(file, key("embedding_scale"), 1.0));
  KV_ASSIGN_OR_RETURN(attention.scale,
                      ReadPositiveOr(file, key("attention.scale"), attention.scale));
  KV_ASSIGN_OR_RETURN(const double divisor, ReadPositiveOr(file, key("logit_scale"), 1.0));
  common.model.logit_scale = 1.0 / divisor;
  KV_ASSIGN_OR_RETURN(const double residual, ReadPositiveOr(file, key("residual_scale"), 1.0));
  ModelConfig config = common.Stacked();
  for (Layer& layer : config.layers) {
    for (Part& part : layer.parts) part.scale = residual;
  }
  return config;
}

StatusOr<ModelConfig> ReadGranite(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, "granite", {"embedding_scale", "attention.scale", "residual_scale", "logit_scale"}));
  return ReadScaledLlama(file, "granite");
}

StatusOr<ModelConfig> ReadGraniteMoe(const GgufFile& file, uint32_t /*context_tokens*/) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, "granitemoe",
      {"expert_count", "embedding_scale", "attention.scale", "residual_scale", "logit_scale"}));
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadScaledLlama(file, "granitemoe"));
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "granitemoe"));
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

StatusOr<ModelConfig> ReadGraniteHybrid(const GgufFile& file, uint32_t /*context_tokens*/) {
  constexpr std::string_view kName = "granitehybrid";
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, kName,
      {"expert_count", "embedding_scale", "attention.scale", "residual_scale", "logit_scale"}));
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadScaledLlama(file, kName, /*hybrid=*/true));
  KV_ASSIGN_OR_RETURN(const Mamba2 mamba, ReadMamba2(file, kName));
  UseWhereNoKvHeads(mamba, config);
  KV_ASSIGN_OR_RETURN(const uint64_t expert_count, file.GetUintOr("granitehybrid.expert_count", 0));
  if (expert_count == 0) return config;
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, kName));
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

}  // namespace

extern const Architecture kGranite = {
    .name = "granite", .read_config = ReadGranite, .rope_tensors = kRopeDivisorsTensor};
extern const Architecture kGraniteMoe = {
    .name = "granitemoe", .read_config = ReadGraniteMoe, .rope_tensors = kRopeDivisorsTensor};
extern const Architecture kGraniteHybrid = {
    .name = "granitehybrid", .read_config = ReadGraniteHybrid, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
