// Gemma 4, text part. Its layers with full attention have heads of their own size, and only the first
// pairs of these heads turn. Unlike those of Gemma 3, its norms multiply by w itself.
#include <algorithm>

#include "hub/families/shared.h"
#include "model/config/assistant.h"
#include "model/config/model_config.h"

namespace kvasir {
namespace {

constexpr std::string_view kBackboneKey = "backbone_hidden_size";  // Only assistants have it.

uint32_t Gemma4SharingLayers(const HubConfig& config) {
  const uint32_t sharing = config.Count("num_kv_shared_layers", 0);
  return config.Has(kBackboneKey) ? LayerCountOf(config) : sharing;
}

std::vector<bool> Gemma4Windows(const HubConfig& config) {
  std::vector<bool> windowed = LayersOfType(config, {"sliding_attention"}, {"full_attention"});
  while (windowed.size() < LayerCountOf(config)) windowed.push_back(windowed.size() % 6 != 5);
  windowed.back() = false;
  return windowed;
}

// Transformers 5 lists the sizes by layer; the released folders have keys for all full layers.
void WriteGemma4Heads(const HubConfig& config, const std::vector<bool>& windowed,
                      FamilyKeys& keys) {
  const uint32_t local_heads = config.Size("num_key_value_heads");
  const bool is_by_layer = config.Has("per_layer_config");
  const HubConfig by_layer = config.Child("per_layer_config");
  uint32_t full_dim = 0;
  std::vector<int32_t> kv_heads;
  for (size_t i = windowed.size(); i-- > 0;) {
    const HubConfig own = by_layer.Child(fmt::format("{0}|{0:02}|{0:03}", i));
    uint32_t dim = own.Size("head_dim", HeadDimOf(config));
    uint32_t heads = own.Size("num_key_value_heads", local_heads);
    if (!is_by_layer && !windowed[i]) {
      dim = config.Size("global_head_dim", 512);
      if (config.Flag("attention_k_eq_v", false))
        heads = config.Size("num_global_key_value_heads", heads);
    }
    if (full_dim == 0) full_dim = std::min(dim, kMaxWidth);
    if (dim != (windowed[i] ? HeadDimOf(config) : full_dim))
      config.Refuse("per_layer_config|global_head_dim");
    kv_heads.insert(kv_heads.begin(), static_cast<int32_t>(heads));
  }
  keys.Ints("attention.head_count_kv", kv_heads);
  for (const std::string key :
       {"attention.key_length", "attention.value_length", "rope.dimension_count"}) {
    keys.Uint(key, full_dim);
    keys.Uint(key + "_swa", HeadDimOf(config));
  }

  const HubConfig full = RopeOf(config);
  const HubConfig local = RopeOf(config, "sliding_attention");
  if (full.Text("rope_type", "proportional") != "proportional") full.Refuse("rope_type");
  if (full.Number("factor", 1) != 1) full.Refuse("factor");
  if (local.Text("rope_type", "default") != "default") local.Refuse("rope_type");
  keys.Float("rope.freq_base", full.Number("rope_theta", 1e6));
  keys.Float("rope.freq_base_swa", local.Number("rope_theta", 1e4));
  WriteProportionalRope(full.Number("partial_rotary_factor", 0.25), full_dim, keys);
}

void Gemma4Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "gemma4";
  WriteSizes(config, keys, "gelu_pytorch_tanh");
  const std::vector<bool> windowed = Gemma4Windows(config);
  WriteGemma4Heads(config, windowed, keys);
  keys.Bools("attention.sliding_window_pattern", windowed);
  keys.Uint("attention.sliding_window", config.Size("sliding_window"));
  keys.Uint("embedding_length_per_layer_input", config.Count("hidden_size_per_layer_input", 0));
  const uint32_t sharing = Gemma4SharingLayers(config);
  keys.Uint("attention.shared_kv_layers", sharing);
  if (config.Flag("use_double_wide_mlp", false)) {
    const uint32_t width = std::min(config.Size("intermediate_size"), kMaxWidth + 1);
    std::vector<int32_t> widths;
    for (size_t i = 0; i < windowed.size(); ++i) {
      widths.push_back(static_cast<int32_t>(i + sharing < windowed.size() ? width : 2 * width));
    }
    keys.Ints("feed_forward_length", widths);
  }
  constexpr std::string_view kCap = "final_logit_softcapping";
  if (config.Has(kCap)) keys.Float(kCap, config.Number(kCap));
  if (config.Flag("enable_moe_block", false)) WriteExperts(config, keys);
  if (config.Text("use_bidirectional_attention", "") == "all")
    config.Refuse("use_bidirectional_attention");
  if (!config.Has(kBackboneKey)) return;
  keys.architecture = kAssistantArchitecture;
  keys.Uint("embedding_length_out", config.Size(kBackboneKey));
  keys.Uint("nextn_predict_layers", LayerCountOf(config));
}

void Gemma4Tensors(const HubConfig& config, TensorTable& table) {
  table.Model("pre_projection", "nextn.pre_projection");
  table.Model("post_projection", "nextn.post_projection");
  table.Skip("masked_embedding.");
  table.Model("embed_tokens_per_layer", "per_layer_token_embd");
  table.Model("per_layer_model_projection", "per_layer_model_proj");
  table.Model("per_layer_projection_norm", "per_layer_proj_norm");
  table.Layers("post_attention_layernorm", "post_attention_norm");
  table.Layers("pre_feedforward_layernorm", "ffn_norm");
  table.Layers("pre_feedforward_layernorm_2", "pre_ffw_norm_2");
  table.Layers("post_feedforward_layernorm", "post_ffw_norm");
  table.Layers("post_feedforward_layernorm_1", "post_ffw_norm_1");
  table.Layers("post_feedforward_layernorm_2", "post_ffw_norm_2");
  table.Layers("layer_scalar", "layer_output_scale.weight");
  table.Layers("per_layer_input_gate", "inp_gate");
  table.Layers("per_layer_projection", "proj");
  table.Layers("post_per_layer_input_norm", "post_norm");
  table.Layers("router.proj", "ffn_gate_inp");
  table.Layers("router.scale", "ffn_gate_inp.scale");
  table.Layers("router.per_expert_scale", "ffn_down_exps.scale");
  table.Layers("experts.gate_up_proj", "ffn_gate_up_exps.weight");
  table.Layers("experts.down_proj", "ffn_down_exps.weight");
  // Layers that read another layer's KV may have matrices for their own, which nothing uses.
  const uint32_t sharing = std::min(Gemma4SharingLayers(config), table.layer_count());
  const std::vector<bool> windowed = Gemma4Windows(config);
  const bool v_from_k = config.Flag("attention_k_eq_v", false);
  for (uint32_t i = 0; i < table.layer_count() - sharing; ++i) {
    // Without this matrix, V would be taken from K's.
    if (windowed[i] || !v_from_k) table.Require(i, "self_attn.v_proj.weight");
  }
  for (uint32_t i = table.layer_count() - sharing; i < table.layer_count(); ++i) {
    table.Skip(fmt::format("layers.{}.self_attn.k_", i));
    table.Skip(fmt::format("layers.{}.self_attn.v_", i));
  }
}

}  // namespace

extern const HubFamily kGemma4Folder = {
    {"gemma4", "gemma4_text", "gemma4_unified", "gemma4_unified_text"},
    R"({"rms_norm_eps": 1e-6, "head_dim": 256, "sliding_window": 512})",
    Gemma4Keys,
    Gemma4Tensors};
// Only the outer model_type; that of the text_config is the one above.
extern const HubFamily kGemma4AssistantFolder = {
    {"gemma4_assistant", "gemma4_unified_assistant"}, "{}", Gemma4Keys, Gemma4Tensors};

}  // namespace kvasir
