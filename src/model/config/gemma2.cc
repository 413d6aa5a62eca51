// Gemma 2: norms around attention and FFN, GeGLU, scaled embedding, soft caps of scores and logits,
// and windows in every second layer, the first one among them. Source: Gemma 2 technical report,
// arXiv:2408.00118. The converter stores norm weights as 1 + w.
#include <cmath>

#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

// The released models' values, for files without these keys.
constexpr uint32_t kDefaultWindow = 4096;
constexpr uint32_t kGemma2Pattern = 2;
constexpr double kDefaultAttentionCap = 50.0;
constexpr double kDefaultLogitCap = 30.0;
// The 27B model divides scores by the root of d_model / heads instead of the head dimension; files
// say so by their number of layers only.
constexpr uint32_t kGemma2Of27BLayers = 46;

StatusOr<ModelConfig> ReadGemma2(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, "gemma2", {"attn_logit_softcapping", "final_logit_softcapping"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "gemma2"));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.feed_forward.activation = Activation::kGeluTanh;
  common.post_norms = true;
  const auto d_model = static_cast<double>(common.model.d_model);
  common.model.embedding_scale = std::sqrt(d_model);
  KV_ASSIGN_OR_RETURN(common.attention.cap,
                      ReadPositiveOr(file, "gemma2.attn_logit_softcapping", kDefaultAttentionCap));
  KV_ASSIGN_OR_RETURN(common.model.logit_cap,
                      ReadPositiveOr(file, "gemma2.final_logit_softcapping", kDefaultLogitCap));
  if (common.sizes.size() == kGemma2Of27BLayers) {
    common.attention.scale = 1.0 / std::sqrt(d_model / common.attention.head_count);
  }
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "gemma2", common.attention.rope));
  ModelConfig config = common.Stacked();
  KV_ASSIGN_OR_RETURN(const uint32_t window, ReadLayerWindow(file, config, kDefaultWindow));
  KV_ASSIGN_OR_RETURN(const std::vector<bool> windowed,
                      ReadWindowPattern(file, config, kGemma2Pattern));
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    if (windowed[i]) config.layers[i].Find<Attention>()->window = window;
  }
  return config;
}

}  // namespace

extern const Architecture kGemma2 = {.name = "gemma2", .read_config = ReadGemma2};

}  // namespace kvasir
