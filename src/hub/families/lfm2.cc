// LFM2 and LFM2.5, dense or with experts, and LFM3: short convolutions between layers with attention.
#include <algorithm>

#include "hub/families/shared.h"

namespace kvasir {
namespace {

// Dense folders may give a nominal width, from which the real one follows.
uint32_t Lfm2Width(const HubConfig& config) {
  uint64_t width = config.Size("block_ff_dim|intermediate_size");
  if (!config.Flag("block_auto_adjust_ff_dim", true)) return static_cast<uint32_t>(width);
  const uint64_t multiple = config.Size("block_multiple_of", 256);
  const double factor = std::clamp(config.Number("block_ffn_dim_multiplier", 1), 0.0, 1024.0);
  width = 2 * width / 3;
  width = static_cast<uint64_t>(factor * static_cast<double>(width));
  return static_cast<uint32_t>(
      std::min<uint64_t>((width + multiple - 1) / multiple * multiple, INT32_MAX));
}

void WriteShortConvolutions(const HubConfig& config, const std::vector<bool>& attends,
                            FamilyKeys& keys) {
  WriteKvHeads(config, attends, keys);
  keys.Uint("shortconv.l_cache", config.Size("conv_L_cache", 3));
  if (config.Flag("conv_bias", false)) config.Refuse("conv_bias");
}

void Lfm2Keys(const HubConfig& config, FamilyKeys& keys) {
  const bool has_experts = config.Has(kExpertCountKey);
  keys.architecture = has_experts ? "lfm2moe" : "lfm2";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  std::vector<bool> attends = LayersOfType(config, {"full_attention"}, {"conv"});
  if (attends.empty()) {
    attends.assign(LayerCountOf(config), !config.Has("full_attn_idxs"));
    for (const size_t layer : config.Counts("full_attn_idxs")) {
      if (layer < attends.size()) attends[layer] = true;
    }
  }
  WriteShortConvolutions(config, attends, keys);
  if (has_experts) return WriteSigmoidExperts(config, keys);
  keys.Uint("feed_forward_length", Lfm2Width(config));
}

void Lfm3Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "lfm3";
  WriteSizes(config, keys);
  WriteShortConvolutions(
      config, LayersOfType(config, {"full_attention", "sliding_attention"}, {"conv"}), keys);
  WriteUnscaledWindows(
      config, LayersOfType(config, {"sliding_attention"}, {"full_attention", "conv"}), keys);
  // Folders that bring their own code call the proportional RoPE "default".
  const HubConfig full = RopeOf(config);
  const std::string type = full.Text("rope_type", "default");
  if (type != "default" && type != "proportional") full.Refuse("rope_type");
  if (full.Number("factor", 1) != 1) full.Refuse("factor");
  keys.Float("rope.freq_base", full.Number("rope_theta"));
  keys.Uint("rope.dimension_count", HeadDimOf(config));
  WriteProportionalRope(full.Number("partial_rotary_factor", 1), HeadDimOf(config), keys);
  if (!config.Flag("use_attention_gate", true)) config.Refuse("use_attention_gate", "must be true");
  if (config.Flag("attention_bias", false)) config.Refuse("attention_bias");
}

void MapLfmLayers(TensorTable& table) {
  table.Layers("operator_norm", "attn_norm");
  table.Layers("ffn_norm", "ffn_norm");
  table.Layers("self_attn.q_layernorm", "attn_q_norm");
  table.Layers("self_attn.k_layernorm", "attn_k_norm");
  table.Layers("self_attn.out_proj", "attn_output");
  table.Layers("conv.conv", "shortconv.conv", Taps);
  table.Layers("conv.in_proj", "shortconv.in_proj");
  table.Layers("conv.out_proj", "shortconv.out_proj");
  table.Layers("feed_forward.w1", "ffn_gate");
  table.Layers("feed_forward.w2", "ffn_down");
  table.Layers("feed_forward.w3", "ffn_up");
  table.Layers("feed_forward.gate", "ffn_gate_inp");
  table.Layers("feed_forward.expert_bias", "exp_probs_b.bias");
  table.Layers("feed_forward.experts.#.w1", "ffn_gate_exps");
  table.Layers("feed_forward.experts.#.w2", "ffn_down_exps");
  table.Layers("feed_forward.experts.#.w3", "ffn_up_exps");
}

void Lfm2Tensors(const HubConfig&, TensorTable& table) {
  table.Model("embedding_norm", "token_embd_norm");
  MapLfmLayers(table);
}

void Lfm3Tensors(const HubConfig& config, TensorTable& table) {
  table.Model("embedding_norm", "output_norm");
  MapLfmLayers(table);
  table.Layers("self_attn.gate_proj", "attn_gate");
  table.Layers("self_attn.g_proj", "attn_gate");
  if (!config.Flag("use_sandwich_norm", true)) return;
  table.Require(0, "post_operator_norm.weight");
  table.Layers("post_operator_norm", "post_attention_norm");
  table.Layers("post_ffn_norm", "post_ffw_norm");
}

}  // namespace

extern const HubFamily kLfm2Folder = {
    {"lfm2", "lfm2_moe"},
    R"({"norm_eps": 1e-5, "rope_theta": 1e6, "intermediate_size": 12288, "num_dense_layers": 2})",
    Lfm2Keys,
    Lfm2Tensors};
extern const HubFamily kLfm3Folder = {
    {"lfm3", "lfm3_vl"},
    R"({"norm_eps": 1e-5, "head_dim": 128, "conv_L_cache": 7, "sliding_window": 256,
        "rope_parameters": {"full_attention": {"rope_theta": 1e6, "partial_rotary_factor": 0.5}}})",
    Lfm3Keys,
    Lfm3Tensors};

}  // namespace kvasir
