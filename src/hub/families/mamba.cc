// Granite with experts or Mamba-2 (3.1 MoE, 4, 4 H), and Nemotron H and 3, whose layers have one part.
#include <algorithm>
#include <cmath>

#include "hub/families/shared.h"

namespace kvasir {
namespace {

constexpr std::string_view kMambaGroupsKey = "mamba_n_groups|n_groups";

void WriteMamba(const HubConfig& config, uint64_t width, FamilyKeys& keys) {
  keys.Uint("ssm.conv_kernel", config.Size("mamba_d_conv|conv_kernel", 4));
  keys.Uint("ssm.state_size", config.Size("mamba_d_state|ssm_state_size"));
  keys.Uint("ssm.group_count", config.Size(kMambaGroupsKey));
  keys.Uint("ssm.time_step_rank", config.Size("mamba_n_heads|mamba_num_heads"));
  keys.Uint("ssm.inner_size", static_cast<uint32_t>(std::min<uint64_t>(width, INT32_MAX)));
  const std::vector<double> limits = config.Numbers("time_step_limit");
  if (!limits.empty() && (limits.front() > 0 || std::isfinite(limits.back())))
    config.Refuse("time_step_limit");
}

void MapMamba(const HubConfig& config, const std::string& prefix, TensorTable& table) {
  const uint64_t groups = config.Size(kMambaGroupsKey, 1);
  const TensorChange column = [](const TensorView& heads) { return heads.Reshape({kRest, 1}); };
  table.Layers(prefix + "in_proj", "ssm_in");
  table.Layers(prefix + "out_proj", "ssm_out");
  table.Layers(prefix + "conv1d", "ssm_conv1d", Taps);
  table.Layers(prefix + "dt_bias", "ssm_dt.bias");
  table.Layers(prefix + "A_log", "ssm_a",
               [&](const TensorView& a) { return DecayRate(column(a)); });
  table.Layers(prefix + "D", "ssm_d", column);
  table.Layers(prefix + "norm", "ssm_norm", [&](const TensorView& norm) {
    return norm.Reshape({groups, kRest});
  });
}

void GraniteMoeKeys(const HubConfig& config, FamilyKeys& keys) {
  const bool has_experts = config.Count(kExpertCountKey, 0) > 0;
  keys.architecture = has_experts ? "granitemoe" : "granite";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  WriteGraniteScales(config, keys);
  if (has_experts) WriteExperts(config, keys);
  if (const uint32_t shared = config.Count("shared_intermediate_size", 0); shared > 0) {
    keys.Uint(has_experts ? "expert_shared_feed_forward_length" : "feed_forward_length", shared);
  }
}

void GraniteHybridKeys(const HubConfig& config, FamilyKeys& keys) {
  GraniteMoeKeys(config, keys);
  keys.Bool("rope.scaling.finetuned", config.Text("position_embedding_type", "") == "rope");
  const std::vector<bool> attends =
      LayersOfType(config, {"attention", "full_attention"}, {"mamba", "linear_attention"});
  if (!attends.empty() && std::count(attends.begin(), attends.end(), false) == 0) return;
  keys.architecture = "granitehybrid";
  WriteKvHeads(config, attends, keys);
  WriteMamba(config, uint64_t{config.Size("mamba_expand", 2)} * config.Size("hidden_size"), keys);
}

void GraniteMoeTensors(const HubConfig& config, TensorTable& table) {
  table.Layers("self_attn.q_proj", "attn_q", InterleavedPairs(HeadDimOf(config)));
  table.Layers("self_attn.k_proj", "attn_k", InterleavedPairs(HeadDimOf(config)));
  table.Layers("block_sparse_moe.router.layer", "ffn_gate_inp");
  table.Layers("block_sparse_moe.input_linear", "ffn_gate_exps", HalfOfRows(0));
  table.Layers("block_sparse_moe.input_linear", "ffn_up_exps", HalfOfRows(1));
  table.Layers("block_sparse_moe.output_linear", "ffn_down_exps");
  const std::string shared = config.Count(kExpertCountKey, 0) > 0 ? "_shexp" : "";
  table.Layers("shared_mlp.input_linear", "ffn_gate" + shared, HalfOfRows(0));
  table.Layers("shared_mlp.input_linear", "ffn_up" + shared, HalfOfRows(1));
  table.Layers("shared_mlp.output_linear", "ffn_down" + shared);
  MapMamba(config, "mamba.", table);
}

// One character for each layer: M for Mamba-2, * for attention, - for a dense network, E for experts.
std::string NemotronPattern(const HubConfig& config) {
  const std::vector<std::string_view> known = {
      "mamba", "linear_attention", "attention", "full_attention", "mlp", "moe"};
  std::string pattern;
  for (const std::string& type : config.Texts("layers_block_type|layer_types")) {
    pattern += "MM**-E?"[std::find(known.begin(), known.end(), type) - known.begin()];
  }
  if (pattern.empty()) pattern = config.Text("hybrid_override_pattern");
  if (pattern.size() == LayerCountOf(config) &&
      pattern.find_first_not_of("M*-E") == std::string::npos)
    return pattern;
  config.Refuse("layers_block_type|hybrid_override_pattern",
                "does not give a known type to each layer");
  return "";
}

void NemotronKeys(const HubConfig& config, FamilyKeys& keys) {
  const std::string pattern = NemotronPattern(config);
  const bool has_experts = pattern.find('E') != std::string::npos;
  keys.architecture = has_experts ? "nemotron_h_moe" : "nemotron_h";
  WriteSizes(config, keys, "relu2");
  WriteMamba(config, uint64_t{config.Size("mamba_num_heads")} * config.Size("mamba_head_dim"),
             keys);
  keys.Float("attention.layer_norm_epsilon", config.Number("layer_norm_epsilon"));
  keys.Bool("rope.scaling.finetuned", false);
  std::vector<bool> attends;
  std::vector<int32_t> widths;
  for (const char type : pattern) {
    attends.push_back(type == '*');
    const uint32_t width = type == 'E'   ? config.Size("moe_intermediate_size")
                           : type == '-' ? config.Size("intermediate_size")
                                         : 0;
    widths.push_back(static_cast<int32_t>(width));
  }
  WriteKvHeads(config, attends, keys);
  keys.Ints("feed_forward_length", widths);
  if (config.Has("moe_latent_size")) config.Refuse("moe_latent_size");
  if (!has_experts) return;
  WriteSigmoidExperts(config, keys);
  keys.Uint("expert_shared_feed_forward_length",
            config.Size("moe_shared_expert_intermediate_size"));
}

void NemotronTensors(const HubConfig& config, TensorTable& table) {
  table.Model("embeddings", "token_embd");
  table.Model("norm_f", "output_norm");
  table.Layers("norm", "attn_norm");
  table.Layers("mixer.q_proj", "attn_q", InterleavedPairs(HeadDimOf(config)));
  table.Layers("mixer.k_proj", "attn_k", InterleavedPairs(HeadDimOf(config)));
  table.Layers("mixer.v_proj", "attn_v");
  table.Layers("mixer.o_proj", "attn_output");
  table.Layers("mixer.up_proj", "ffn_up");
  table.Layers("mixer.down_proj", "ffn_down");
  table.Layers("mixer.gate", "ffn_gate_inp");
  table.Layers("mixer.gate.e_score_correction_bias", "exp_probs_b.bias");
  table.Layers("mixer.experts.#.up_proj", "ffn_up_exps");
  table.Layers("mixer.experts.#.down_proj", "ffn_down_exps");
  table.Layers("mixer.shared_experts.up_proj", "ffn_up_shexp");
  table.Layers("mixer.shared_experts.down_proj", "ffn_down_shexp");
  MapMamba(config, "mixer.", table);
}

}  // namespace

extern const HubFamily kGraniteMoeFolder = {
    {"granitemoe"}, R"({"rms_norm_eps": 1e-6})", GraniteMoeKeys, GraniteMoeTensors};
extern const HubFamily kGraniteHybridFolder = {
    {"granitemoehybrid"}, R"({"rms_norm_eps": 1e-6})", GraniteHybridKeys, GraniteMoeTensors};
extern const HubFamily kNemotronFolder = {
    {"nemotron_h"},
    R"({"layer_norm_epsilon": 1e-5, "head_dim": 128, "n_shared_experts": 1})",
    NemotronKeys,
    NemotronTensors};

}  // namespace kvasir
