// Olmo 2 and Olmo 3: norms come after attention and the feed-forward network, not before them, and
// one norm covers all heads of q or k. Olmo 3 has a window in three of four layers, and YaRN only in
// the others. Source: 2 OLMo 2 Furious, arXiv:2501.00656.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

constexpr uint32_t kOlmo3Pattern = 4;  // Every fourth layer sees everything.

Status ReadOlmoRope(const GgufFile& file, RopeConfig& rope) {
  rope.pairing = RopePairing::kHalves;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "olmo2", rope));
  // The first files of Olmo 3 have YaRN's whole magnitude in the key for a further factor.
  if (file.FindEntry("olmo2.rope.scaling.yarn_attn_factor") != nullptr) return OkStatus();
  KV_ASSIGN_OR_RETURN(rope.magnitude,
                      ReadPositiveOr(file, "olmo2.rope.scaling.attn_factor", rope.magnitude));
  return OkStatus();
}

StatusOr<ModelConfig> ReadOlmo2(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "olmo2"));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "olmo2"));
  common.attention.qk_norm = common.attention.qk_norm_across_heads = true;
  common.post_norms = true;
  KV_RETURN_IF_ERROR(ReadOlmoRope(file, common.attention.rope));
  ModelConfig config = common.Stacked();
  for (Layer& layer : config.layers) {
    for (Part& part : layer.parts) part.norm = {};
  }
  KV_RETURN_IF_ERROR(UseUnscaledWindows(file, kOlmo3Pattern, config));
  return config;
}

}  // namespace

extern const Architecture kOlmo2 = {.name = "olmo2", .read_config = ReadOlmo2};

}  // namespace kvasir
