// Muse Glimmer, text part. Its norms of q and k have no weights, so GGUF gets constant ones. The norms
// of its layers multiply by 1 + w.
#include "hub/family.h"

namespace kvasir {
namespace {

void MuseGlimmerKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "muse-glimmer";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  const std::vector<bool> windowed =
      LayersOfType(config, {"sliding_attention"}, {"full_attention"});
  if (windowed.empty()) config.Fail("layer_types", "is missing");
  keys.Bools("attention.sliding_window_pattern", windowed);
  keys.Uint("attention.sliding_window", config.Size("sliding_window"));
  keys.Float("logit_scale", config.Number("output_multiplier"));
  keys.Float("final_logit_softcapping", config.Number("final_logit_softcapping"));
  if (config.Number("post_norm_eps", 1e-8) != 1e-8) config.Refuse("post_norm_eps");
  const std::vector<double> bases = config.Numbers("layer_rope_theta");
  const double base = RopeOf(config).Number("rope_theta", 10000);
  const auto scale = static_cast<float>(config.Number("qk_scale_factor"));
  constexpr uint32_t kMaxHeadDim = 4096;
  if (HeadDimOf(config) > kMaxHeadDim) return config.Refuse("head_dim");
  for (size_t i = 0; i < windowed.size(); ++i) {
    if (i < bases.size() && bases[i] != (windowed[i] ? base : 0)) {
      config.Refuse("layer_rope_theta",
                    "is not supported: exactly the layers with a window must have RoPE");
    }
    keys.vectors[fmt::format("blk.{}.attn_q_norm.weight", i)].assign(HeadDimOf(config), scale);
    keys.vectors[fmt::format("blk.{}.attn_k_norm.weight", i)].assign(HeadDimOf(config), 1.0f);
  }
}

void MuseGlimmerTensors(const HubConfig& config, TensorTable& table) {
  table.Layers("self_attn.q_proj", "attn_q", InterleavedPairs(HeadDimOf(config)));
  table.Layers("self_attn.k_proj", "attn_k", InterleavedPairs(HeadDimOf(config)));
  table.Layers("self_attn.gate_proj", "attn_gate");
  table.Layers("input_layernorm", "attn_norm", PlusOne);
  table.Layers("post_attention_layernorm", "post_attention_norm", PlusOne);
  table.Layers("pre_feedforward_layernorm", "ffn_norm", PlusOne);
  table.Layers("post_feedforward_layernorm", "post_ffw_norm", PlusOne);
}

}  // namespace

extern const HubFamily kMuseGlimmerFolder = {{"muse_glimmer", "muse_glimmer_text"},
                                             R"({"rms_norm_eps": 1e-5})",
                                             MuseGlimmerKeys,
                                             MuseGlimmerTensors};

}  // namespace kvasir
