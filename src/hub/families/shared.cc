#include "hub/families/shared.h"

#include <algorithm>
#include <cmath>

namespace kvasir {
namespace {

// `number` is how GGUF calls the router's function.
void WriteGroupedExperts(const HubConfig& config, std::string_view function, uint32_t number,
                         FamilyKeys& keys) {
  WriteExperts(config, keys);
  if (config.Text("scoring_func", function) != function) config.Refuse("scoring_func");
  keys.Uint("expert_gating_func", number);
  keys.Uint("expert_group_count", config.Size("n_group", 1));
  keys.Uint("expert_group_used_count", config.Size("topk_group", 1));
  keys.Uint("expert_shared_count", config.Count("n_shared_experts", 0));
  keys.Float("expert_weights_scale", config.Number("routed_scaling_factor", 1));
  keys.Bool("expert_weights_norm", config.Flag("norm_topk_prob", true));
  uint32_t dense = config.Count("first_k_dense_replace|num_dense_layers", 0);
  if (const std::vector<std::string> types = config.Texts("mlp_layer_types"); !types.empty()) {
    for (dense = 0; dense < types.size() && types[dense] == "dense";) ++dense;
  }
  keys.Uint("leading_dense_block_count", dense);
}

}  // namespace

void WriteExperts(const HubConfig& config, FamilyKeys& keys) {
  keys.Uint("expert_count", config.Size(kExpertCountKey));
  keys.Uint("expert_used_count",
            config.Size("num_experts_per_tok|top_k_experts|experts_per_token"));
  keys.Uint("expert_feed_forward_length",
            config.Size("moe_intermediate_size|expert_intermediate_size|intermediate_size"));
}

void WriteQwenExperts(const HubConfig& config, FamilyKeys& keys) {
  WriteExperts(config, keys);
  if (!config.Flag("norm_topk_prob", true)) config.Refuse("norm_topk_prob", "must be true");
  if (config.Size("decoder_sparse_step", 1) != 1) config.Refuse("decoder_sparse_step");
  if (!config.Counts("mlp_only_layers").empty()) config.Refuse("mlp_only_layers");
}

void WriteSigmoidExperts(const HubConfig& config, FamilyKeys& keys) {
  WriteGroupedExperts(config, "sigmoid", 2, keys);
}

void WriteSoftmaxExperts(const HubConfig& config, FamilyKeys& keys) {
  WriteGroupedExperts(config, "softmax", 1, keys);
}

void MapSparseBlocks(TensorTable& table) {
  table.Layers("block_sparse_moe.gate", "ffn_gate_inp");
  table.Layers("block_sparse_moe.experts.#.w1", "ffn_gate_exps");
  table.Layers("block_sparse_moe.experts.#.w2", "ffn_down_exps");
  table.Layers("block_sparse_moe.experts.#.w3", "ffn_up_exps");
}

void WriteUnscaledWindows(const HubConfig& config, const std::vector<bool>& windowed,
                          FamilyKeys& keys) {
  if (std::find(windowed.begin(), windowed.end(), true) == windowed.end()) return;
  keys.Bools("attention.sliding_window_pattern", windowed);
  keys.Uint("attention.sliding_window", config.Size("sliding_window"));
  keys.Float("rope.freq_base_swa", RopeOf(config, "sliding_attention").Number("rope_theta", 1e4));
  // A scaling that names no type of layer is meant for the layers without a window.
  const HubConfig own = config.Child("rope_parameters").Child("sliding_attention");
  if (own.Text("rope_type", "default") != "default") own.Refuse("rope_type");
  if (own.Number("partial_rotary_factor", 1) != 1) own.Refuse("partial_rotary_factor");
}

void WriteProportionalRope(double share, uint32_t head_dim, FamilyKeys& keys) {
  constexpr float kStandsStill = 1e30f;
  std::vector<float>& divisors = keys.vectors["rope_freqs.weight"];
  divisors.assign(static_cast<size_t>(std::clamp(share, 0.0, 1.0) * head_dim / 2), 1.0f);
  divisors.resize(head_dim / 2, kStandsStill);
}

void WriteKvHeads(const HubConfig& config, const std::vector<bool>& has_attention,
                  FamilyKeys& keys) {
  const uint32_t count = config.Size("num_key_value_heads|num_attention_heads");
  std::vector<int32_t> heads;
  for (const bool has : has_attention) heads.push_back(has ? static_cast<int32_t>(count) : 0);
  if (heads.empty()) config.Fail("layer_types", "is missing");
  keys.Ints("attention.head_count_kv", heads);
}

TensorView DecayRate(const TensorView& logarithm) {
  // In float32, the last bit would depend on the machine's library.
  return logarithm.Map([](float value) { return static_cast<float>(-std::exp(double{value})); });
}

TensorView Taps(const TensorView& convolution) {
  if (convolution.shape().size() == 1) return convolution;
  return convolution.Reshape({kRest, convolution.shape().back()});
}

}  // namespace kvasir
