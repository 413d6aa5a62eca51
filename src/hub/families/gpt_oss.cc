// gpt-oss. Gate and up of an expert alternate: in MXFP4 as rows, and in BF16 as columns, because there
// the experts are stored transposed.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void GptOssKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "gpt-oss";
  WriteSizes(config, keys);
  WriteRope(config, keys, {.truncates = false});
  WriteExperts(config, keys);
  keys.Uint("attention.sliding_window", config.Size("sliding_window"));
  const std::vector<bool> windowed =
      LayersOfType(config, {"sliding_attention"}, {"full_attention"});
  for (size_t i = 0; i < windowed.size(); ++i) {
    if (windowed[i] != (i % 2 == 0))
      config.Refuse("layer_types", "must alternate, with a window first");
  }
  if (config.Number("swiglu_limit", 7) != 7) config.Refuse("swiglu_limit");
  if (config.Number("swiglu_alpha", 1.702) != 1.702) config.Refuse("swiglu_alpha");
}

void GptOssTensors(const HubConfig& config, TensorTable& table) {
  const uint64_t experts = config.Size(kExpertCountKey);
  const uint64_t d_model = config.Size("hidden_size");
  for (const uint64_t half : {0, 1}) {
    const std::string name = half == 0 ? "ffn_gate_exps" : "ffn_up_exps";
    table.Layers("mlp.experts.gate_up_proj", name + ".weight", [=](const TensorView& both) {
      return both.Reshape({experts, d_model, kRest, 2})
          .Slice(3, half, 1)
          .Swap(1, 2)
          .Reshape({experts, kRest, d_model});
    });
    table.Layers("mlp.experts.gate_up_proj_blocks", name + ".weight", [=](const TensorView& both) {
      const uint64_t blocks = both.shape().back();
      return both.Reshape({experts, kRest, 2, blocks})
          .Slice(2, half, 1)
          .Reshape({experts, kRest, blocks});
    });
    table.Layers("mlp.experts.gate_up_proj_bias", name + ".bias", [=](const TensorView& both) {
      return both.Reshape({experts, kRest, 2}).Slice(2, half, 1).Reshape({experts, kRest});
    });
  }
  table.Layers("mlp.experts.down_proj", "ffn_down_exps.weight",
               [](const TensorView& down) { return down.Swap(1, 2); });
  table.Layers("mlp.experts.down_proj_blocks", "ffn_down_exps.weight");
  table.Layers("mlp.experts.down_proj_bias", "ffn_down_exps.bias");
  table.Layers("mlp.router", "ffn_gate_inp");
  table.Layers("self_attn.sinks", "attn_sinks.weight");
  table.Layers("post_attention_layernorm", "post_attention_norm");
}

}  // namespace

extern const HubFamily kGptOssFolder = {
    {"gpt_oss"},
    R"({"rms_norm_eps": 1e-5, "head_dim": 64, "sliding_window": 128, "rope_theta": 150000})",
    GptOssKeys,
    GptOssTensors};

}  // namespace kvasir
