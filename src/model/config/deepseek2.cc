// DeepSeek V3, GLM-4.7 Flash and Kimi K2: latent attention, and experts after the first layers. Files
// describe the compressed form as one KV head, and the expanded heads in keys that end with "_mla".
// Source: DeepSeek-V3 technical report, arXiv:2412.19437.
//
// Mistral Small 4 is the same with a softmax router, and queries that grow with the position.
#include <cmath>
#include <string>

#include "kernels/rows/extended.h"
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

constexpr float kMistral4Growth = 0.1f;  // Its converted files have no key for it.

Status ReadLatentShape(const GgufFile& file, const std::string& name, Attention& attention) {
  LatentShape& latent = attention.latent;
  KV_ASSIGN_OR_RETURN(latent.kv_rank, ReadSize(file, name + ".attention.kv_lora_rank", kMaxWidth));
  KV_ASSIGN_OR_RETURN(latent.q_rank,
                      ReadSizeOrZero(file, name + ".attention.q_lora_rank", kMaxWidth));
  KV_ASSIGN_OR_RETURN(latent.value_dim,
                      ReadSize(file, name + ".attention.value_length_mla", kMaxWidth));
  KV_ASSIGN_OR_RETURN(const uint32_t key_length,
                      ReadSize(file, name + ".attention.key_length_mla", kMaxWidth));
  if (key_length <= attention.rope.dim) {
    return InvalidArgument("latent attention with RoPE on {} of {} dimensions of a key",
                           attention.rope.dim, key_length);
  }
  latent.key_dim = key_length - attention.rope.dim;
  attention.scale = 1.0 / std::sqrt(static_cast<double>(key_length));
  return OkStatus();
}

// With YaRN's multiplier, all of a score grows, not only the share of the channels that turn.
Status ReadLatentRope(const GgufFile& file, const std::string& name, Attention& attention) {
  RopeConfig& rope = attention.rope;
  rope.pairing = RopePairing::kInterleaved;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, name, rope, /*log_multiplier=*/true));
  KV_ASSIGN_OR_RETURN(const double multiplier,
                      file.GetFloatOr(name + ".rope.scaling.yarn_log_multiplier", 0.0));
  if (multiplier == 0.0) return OkStatus();
  const Extended growth = 1.0L + multiplier * Extended(rope.factor).Log();
  attention.scale *= static_cast<double>(growth * growth);
  KV_ASSIGN_OR_RETURN(rope.magnitude,
                      ReadPositiveOr(file, name + ".rope.scaling.yarn_attn_factor", 1.0));
  KV_ASSIGN_OR_RETURN(const double factor,
                      ReadPositiveOr(file, name + ".rope.scaling.attn_factor", 1.0));
  rope.magnitude *= factor;
  return OkStatus();
}

Status ReadLatentGrowth(const GgufFile& file, const std::string& name, double usual_rate,
                        Attention& attention) {
  const std::string key = name + ".attention.temperature_";
  KV_ASSIGN_OR_RETURN(const uint32_t period, ReadSizeOr(file, key + "length", kMaxContext,
                                                        attention.rope.yarn.original_context));
  KV_ASSIGN_OR_RETURN(const double rate,
                      file.GetFloatOr(key + "scale", period == 0 ? 0.0 : usual_rate));
  if (rate != 0.0) attention.query_growth = {rate, period};
  return OkStatus();
}

StatusOr<ModelConfig> ReadLatentModel(const GgufFile& file, const std::string& name,
                                      double usual_growth) {
  KV_RETURN_IF_ERROR(
      RefuseUnsupportedFeatures(file, name,
                                {"expert_count", "attention.kv_lora_rank", "nextn_predict_layers",
                                 "attention.temperature_scale", "attention.temperature_length"}));
  if (file.FindEntry(name + ".attention.key_length_mla") == nullptr) {
    return Unimplemented(
        "metadata key '{}.attention.key_length_mla' is missing: this file has an older form of "
        "latent attention; use a newer conversion, or the model's folder",
        name);
  }
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, name, /*partial_rope=*/true));
  KV_RETURN_IF_ERROR(ReadLatentShape(file, name, common.attention));
  KV_RETURN_IF_ERROR(ReadLatentRope(file, name, common.attention));
  KV_RETURN_IF_ERROR(ReadLatentGrowth(file, name, usual_growth, common.attention));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  ModelConfig config = common.Stacked();
  KV_ASSIGN_OR_RETURN(const uint64_t expert_count, file.GetUintOr(name + ".expert_count", 0));
  if (expert_count == 0) return config;
  Experts defaults;
  defaults.routing.normalizes = false;
  // The first files of GLM-4.7 Flash name no function. Only models with sigmoids have this bias.
  const std::string_view bias = Experts::kTensorNames[Experts::kChoiceBias].name;
  if (file.FindTensor(LayerTensorName(config.layer_count() - 1, bias)) != nullptr) {
    defaults.routing.scoring = ExpertScoring::kSigmoid;
  }
  KV_ASSIGN_OR_RETURN(Experts experts, ReadExperts(file, name, defaults));
  // Files of DeepSeek V3, V3.1 and R1 that are older than the keys for groups are known by their sizes.
  if (expert_count == 256 && config.d_model == 7168 && experts.routing.used == 8 &&
      file.FindEntry(fmt::format("{}.expert_group_count", name)) == nullptr) {
    experts.routing.group_count = 8;
    experts.routing.used_groups = 4;
  }
  if (experts.routing.scoring == ExpertScoring::kSoftmax && experts.routing.group_count > 1) {
    return Unimplemented("architecture '{}' with groups of experts and a softmax (DeepSeek V2)",
                         name);
  }
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

StatusOr<ModelConfig> ReadDeepSeek2(const GgufFile& file, uint32_t) {
  return ReadLatentModel(file, "deepseek2", /*usual_growth=*/0.0);
}

StatusOr<ModelConfig> ReadMistral4(const GgufFile& file, uint32_t) {
  return ReadLatentModel(file, "mistral4", kMistral4Growth);
}

}  // namespace

extern const Architecture kDeepSeek2 = {.name = "deepseek2", .read_config = ReadDeepSeek2};
extern const Architecture kMistral4 = {.name = "mistral4", .read_config = ReadMistral4};

}  // namespace kvasir
