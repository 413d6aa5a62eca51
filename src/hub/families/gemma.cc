// Gemma 2, the text part of Gemma 3, and EmbeddingGemma. All their norms multiply by 1 + w.
#include "hub/family.h"

namespace kvasir {
namespace {

// `largest_layers`: the layers of the 27B model, by which GGUF's readers choose the scale of scores.
void GemmaKeys(const HubConfig& config, uint32_t largest_layers, uint32_t period,
               FamilyKeys& keys) {
  WriteSizes(config, keys, "gelu_pytorch_tanh");
  WriteRope(config, keys);
  keys.Uint("attention.sliding_window", config.Size("sliding_window"));
  std::vector<bool> windowed = LayersOfType(config, {"sliding_attention"}, {"full_attention"});
  const uint32_t own_period = config.Size("sliding_window_pattern|_sliding_window_pattern", period);
  bool is_usual = true;
  for (uint32_t i = 0; i < LayerCountOf(config); ++i) {
    if (i == windowed.size()) windowed.push_back((i + 1) % own_period != 0);
    is_usual = is_usual && windowed[i] == ((i + 1) % period != 0);
  }
  if (!is_usual) keys.Bools("attention.sliding_window_pattern", windowed);
  const uint32_t divisor = LayerCountOf(config) == largest_layers
                               ? config.Size("hidden_size") / config.Size("num_attention_heads")
                               : HeadDimOf(config);
  if (config.Number("query_pre_attn_scalar") != divisor) {
    config.Refuse("query_pre_attn_scalar", fmt::format("is not supported, only {}", divisor));
  }
  if (config.Flag("attention_bias", false)) config.Refuse("attention_bias");
}

void Gemma2Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "gemma2";
  GemmaKeys(config, 46, 2, keys);
  if (IsEncoderConfig(config)) config.Refuse("use_bidirectional_attention");
  for (const std::string_view cap : {"attn_logit_softcapping", "final_logit_softcapping"}) {
    if (!config.Has(cap)) config.Refuse(cap, "is null, but Gemma 2 needs its cap");
    keys.Float(cap, config.Number(cap));
  }
}

void Gemma3Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = IsEncoderConfig(config) ? "gemma-embedding" : "gemma3";
  GemmaKeys(config, 62, 6, keys);
  const HubConfig local = RopeOf(config, "sliding_attention");
  if (local.Text("rope_type", "default") != "default") local.Refuse("rope_type");
  keys.Float("rope.freq_base_swa", local.Number("rope_theta"));
  // Transformers does not apply attn_logit_softcapping in this family.
  constexpr std::string_view kCap = "final_logit_softcapping";
  if (config.Has(kCap)) keys.Float(kCap, config.Number(kCap));
}

void GemmaTensors(const HubConfig&, TensorTable& table) {
  table.Model("norm", "output_norm", PlusOne);
  table.Layers("input_layernorm", "attn_norm", PlusOne);
  table.Layers("self_attn.q_norm", "attn_q_norm", PlusOne);
  table.Layers("self_attn.k_norm", "attn_k_norm", PlusOne);
  table.Layers("post_attention_layernorm", "post_attention_norm", PlusOne);
  table.Layers("pre_feedforward_layernorm", "ffn_norm", PlusOne);
  table.Layers("post_feedforward_layernorm", "post_ffw_norm", PlusOne);
}

}  // namespace

extern const HubFamily kGemma2Folder = {
    {"gemma2"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 8192, "num_attention_heads": 8,
        "num_key_value_heads": 4, "head_dim": 256, "query_pre_attn_scalar": 256,
        "sliding_window": 4096, "hidden_activation": "gelu_pytorch_tanh",
        "attn_logit_softcapping": 50, "final_logit_softcapping": 30})",
    Gemma2Keys,
    GemmaTensors};
// The released folders with images leave out most of these keys.
extern const HubFamily kGemma3Folder = {
    {"gemma3", "gemma3_text"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 131072, "num_attention_heads": 8,
        "num_key_value_heads": 4, "head_dim": 256, "query_pre_attn_scalar": 256,
        "sliding_window": 4096, "hidden_activation": "gelu_pytorch_tanh", "hidden_size": 2304,
        "intermediate_size": 9216, "num_hidden_layers": 26, "rope_theta": 1e6,
        "rope_local_base_freq": 1e4})",
    Gemma3Keys,
    GemmaTensors};

}  // namespace kvasir
