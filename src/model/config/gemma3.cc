// Gemma 3, text part: norms around attention and FFN, norms of q and k, GeGLU, scaled embedding,
// and a pattern of five layers with a sliding window to one with full attention. Source: Gemma 3
// technical report, arXiv:2503.19786. The converter stores norm weights as 1 + w. Linear scaling
// (4B and larger) is of the layers with full attention only.
#include <algorithm>
#include <cmath>

#include "model/config/architecture.h"
#include "model/config/ollama_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

// Defaults: files usually name neither of these.
constexpr uint32_t kGemma3Pattern = 6;  // Every sixth layer sees everything.
constexpr double kDefaultLocalRopeBase = 10000.0;
// The 27B model divides scores by the root of d_model / heads instead of the head dimension; files
// say so by their number of layers only.
constexpr uint32_t kGemma3Of27BLayers = 62;

// Ollama's converter leaves out or misstates some settings, and its runner corrects them.
Status CorrectOllamasGemma3(const GgufFile& file, CommonConfig& common) {
  // Unlike FindEntry, this does not count as reading the key.
  const auto has = [&file](std::string_view key) {
    return std::ranges::count(file.entries(), key, &GgufEntry::key) > 0;
  };
  if (file.FindTensor("dense.0.weight") != nullptr)
    return Unimplemented("tensor 'dense.0.weight': this is Ollama's variant of EmbeddingGemma");
  const bool is_early = has("gemma3.rope.global.freq_base");
  if (!is_early && !has("gemma3.rope.local.freq_base") && !has("gemma3.mm.tokens_per_image"))
    return OkStatus();
  RopeConfig& rope = common.attention.rope;
  KV_ASSIGN_OR_RETURN(rope.base,
                      ReadPositiveOr(file, KeyInFile(file, "gemma3.rope.freq_base"), 1e6));
  // Models without a window have this architecture too, but are not Gemma.
  if (file.FindUint("gemma3.attention.sliding_window") >= common.model.context_length)
    return OkStatus();
  constexpr size_t kLayersOf1B = 26, kLayersOfScaled[] = {34, 48, kGemma3Of27BLayers};
  // The early converter wrote 30 for "no cap".
  if (common.model.logit_cap == 30.0 && (is_early || common.sizes.size() == kLayersOf1B))
    common.model.logit_cap = 0.0;
  if (rope.factor == 1.0 && std::ranges::count(kLayersOfScaled, common.sizes.size()) > 0)
    rope.factor = 8.0;
  return OkStatus();
}

StatusOr<ModelConfig> ReadGemma3(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, "gemma3", {"attn_logit_softcapping", "final_logit_softcapping"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "gemma3"));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qk_norm = true;
  common.feed_forward.activation = Activation::kGeluTanh;
  common.post_norms = true;
  common.model.images.bidirectional = ImageInput::Bidirectional::kAllLayers;
  const auto d_model = static_cast<double>(common.model.d_model);
  common.model.embedding_scale = std::sqrt(d_model);
  KV_ASSIGN_OR_RETURN(common.attention.cap, file.GetFloatOr("gemma3.attn_logit_softcapping", 0.0));
  KV_ASSIGN_OR_RETURN(common.model.logit_cap,
                      file.GetFloatOr("gemma3.final_logit_softcapping", 0.0));
  if (common.sizes.size() == kGemma3Of27BLayers) {
    common.attention.scale = 1.0 / std::sqrt(d_model / common.attention.head_count);
  }
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "gemma3", common.attention.rope));
  if (common.attention.rope.yarn.original_context != 0 || common.attention.rope.magnitude != 1.0) {
    return Unimplemented("architecture 'gemma3' with RoPE scaled other than linearly");
  }
  KV_RETURN_IF_ERROR(CorrectOllamasGemma3(file, common));
  ModelConfig config = common.Stacked();
  KV_ASSIGN_OR_RETURN(const uint32_t window, ReadLayerWindow(file, config, 0));
  KV_ASSIGN_OR_RETURN(
      const double local_base,
      file.GetFloatOr(KeyInFile(file, "gemma3.rope.freq_base_swa"), kDefaultLocalRopeBase));
  KV_ASSIGN_OR_RETURN(const std::vector<bool> windowed,
                      ReadWindowPattern(file, config, kGemma3Pattern));
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    if (!windowed[i]) continue;
    Attention& local = *config.layers[i].Find<Attention>();
    local.window = window;
    local.rope.base = local_base;
    local.rope.factor = 1.0;
  }
  return config;
}

}  // namespace

extern const Architecture kGemma3 = {.name = "gemma3", .read_config = ReadGemma3};

}  // namespace kvasir
