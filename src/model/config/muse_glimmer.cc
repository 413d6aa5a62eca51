// Muse Glimmer, text part: normalized embeddings, norms around both parts, a gate after attention, and
// scaled and capped logits. Layers with a window have RoPE, and the others have none. The model's norms
// of q and k have no weights; files put the constant factor of the queries there.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

constexpr uint32_t kGlimmerPattern = 4;       // Every fourth layer sees everything.
constexpr float kGlimmerPostNormEps = 1e-8f;  // The released model's; files have no key for it.

StatusOr<ModelConfig> ReadMuseGlimmer(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(
      RefuseUnsupportedFeatures(file, "muse-glimmer", {"final_logit_softcapping", "logit_scale"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "muse-glimmer"));
  common.attention.rope.pairing = RopePairing::kInterleaved;
  common.attention.qk_norm = true;
  common.attention.gate = AttentionGate::kOwnMatrix;
  common.post_norms = true;
  common.model.embedding_norm = true;
  KV_ASSIGN_OR_RETURN(common.model.logit_scale, file.GetFloat("muse-glimmer.logit_scale"));
  KV_ASSIGN_OR_RETURN(common.model.logit_cap,
                      file.GetFloatOr("muse-glimmer.final_logit_softcapping", 0.0));
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "muse-glimmer", common.attention.rope));
  ModelConfig config = common.Stacked();
  KV_ASSIGN_OR_RETURN(const uint32_t window, ReadLayerWindow(file, config, 0));
  KV_ASSIGN_OR_RETURN(const std::vector<bool> windowed,
                      ReadWindowPattern(file, config, kGlimmerPattern));
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    Attention& attention = *config.layers[i].Find<Attention>();
    if (windowed[i]) {
      attention.window = window;
    } else {
      attention.rope = {};
    }
    for (Part& part : config.layers[i].parts) part.post_norm_eps = kGlimmerPostNormEps;
  }
  return config;
}

}  // namespace

extern const Architecture kMuseGlimmer = {.name = "muse-glimmer", .read_config = ReadMuseGlimmer};

}  // namespace kvasir
