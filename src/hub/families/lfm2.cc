// LFM2 and LFM2.5, dense or with experts: short convolutions between layers with attention.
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
  WriteKvHeads(config, attends, keys);
  keys.Uint("shortconv.l_cache", config.Size("conv_L_cache", 3));
  if (config.Flag("conv_bias", false)) config.Refuse("conv_bias");
  if (has_experts) return WriteSigmoidExperts(config, keys);
  keys.Uint("feed_forward_length", Lfm2Width(config));
}

void Lfm2Tensors(const HubConfig&, TensorTable& table) {
  table.Model("embedding_norm", "token_embd_norm");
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

}  // namespace

extern const HubFamily kLfm2Folder = {
    {"lfm2", "lfm2_moe"},
    R"({"norm_eps": 1e-5, "rope_theta": 1e6, "intermediate_size": 12288, "num_dense_layers": 2})",
    Lfm2Keys,
    Lfm2Tensors};

}  // namespace kvasir
