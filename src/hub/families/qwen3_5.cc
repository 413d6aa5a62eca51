// Qwen3.5 and later, and Qwen3-Next: layers with the delta rule between layers with attention. Several
// value heads share a key head. Folders keep them together, and so does GGUF for Qwen3-Next. For
// Qwen3.5, GGUF has the first value head of every key head, then the second, and so on.
#include "hub/families/qwen3_5.h"

#include "hub/families/shared.h"

namespace kvasir {
namespace {

struct DeltaHeads {
  explicit DeltaHeads(const HubConfig& config)
      : key_count(config.Size("linear_num_key_heads")),
        key_dim(config.Size("linear_key_head_dim")),
        count(config.Size("linear_num_value_heads")),
        dim(config.Size("linear_value_head_dim")) {}

  // Reorders the value heads along the first dimension, or along the last one.
  TensorView TiledRows(const TensorView& view) const {
    return view.Reshape({key_count, count / key_count, kRest}).Swap(0, 1).Reshape(view.shape());
  }
  TensorView TiledColumns(const TensorView& view) const {
    return view.Reshape({kRest, key_count, count / key_count, dim})
        .Swap(1, 2)
        .Reshape(view.shape());
  }
  // The same for the rows of v, which follow those of q and k.
  TensorView WithTiledValues(const TensorView& qkv) const {
    const uint64_t first = 2 * key_count * key_dim;
    return TensorView::Concat({qkv.Slice(0, 0, first), TiledRows(qkv.Slice(0, first))});
  }

  uint64_t key_count, key_dim, count, dim;
};

void WriteDeltaKeys(const HubConfig& config, const std::vector<std::string_view>& attention_types,
                    FamilyKeys& keys) {
  WriteSizes(config, keys);
  WriteRope(config, keys);
  const DeltaHeads heads(config);
  if (heads.count * heads.dim > INT32_MAX) config.Fail("linear_num_value_heads", "is too large");
  keys.Uint("ssm.conv_kernel", config.Size("linear_conv_kernel_dim", 4));
  keys.Uint("ssm.state_size", static_cast<uint32_t>(heads.key_dim));
  keys.Uint("ssm.group_count", static_cast<uint32_t>(heads.key_count));
  keys.Uint("ssm.time_step_rank", static_cast<uint32_t>(heads.count));
  keys.Uint("ssm.inner_size", static_cast<uint32_t>(heads.count * heads.dim));
  keys.Uint("full_attention_interval", config.Size("full_attention_interval", 4));
  const std::vector<bool> recurrent = LayersOfType(config, {"linear_attention"}, attention_types);
  if (!recurrent.empty()) keys.Bools("attention.recurrent_layers", recurrent);
  if (!config.Has(kExpertCountKey)) return;
  WriteQwenExperts(config, keys);
  keys.Uint("expert_shared_feed_forward_length", config.Size("shared_expert_intermediate_size"));
}

void Qwen35Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = config.Has(kExpertCountKey) ? "qwen35moe" : "qwen35";
  WriteQwen35Keys(config, {"full_attention"}, keys);
}

void Qwen3NextKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "qwen3next";
  WriteDeltaKeys(config, {"full_attention"}, keys);
}

void MapDeltaNorms(TensorTable& table) {
  table.Model("norm", "output_norm", PlusOne);
  table.Layers("input_layernorm", "attn_norm", PlusOne);
  table.Layers("post_attention_layernorm", "post_attention_norm", PlusOne);
  table.Layers("self_attn.q_norm", "attn_q_norm", PlusOne);
  table.Layers("self_attn.k_norm", "attn_k_norm", PlusOne);
  table.Layers("linear_attn.norm", "ssm_norm");
  table.Layers("enorm", "nextn.enorm", PlusOne);
  table.Layers("hnorm", "nextn.hnorm", PlusOne);
  table.Layers("shared_head.norm", "nextn.shared_head_norm", PlusOne);
}

// One matrix has q, k, v and the gate of the first key head, then those of the second, and so on.
void Qwen3NextTensors(const HubConfig& config, TensorTable& table) {
  const DeltaHeads heads(config);
  const uint64_t key_rows = heads.key_dim;
  const uint64_t value_rows = heads.count / heads.key_count * heads.dim;
  const auto rows = [&](const TensorView& all, uint64_t first, uint64_t count) {
    const uint64_t cols = all.shape().back();
    return all.Reshape({heads.key_count, kRest, cols})
        .Slice(1, first, count)
        .Reshape({kRest, cols});
  };
  MapDeltaNorms(table);
  table.Layers("linear_attn.in_proj_qkvz", "attn_qkv", [&](const TensorView& all) {
    return TensorView::Concat({rows(all, 0, key_rows), rows(all, key_rows, key_rows),
                               rows(all, 2 * key_rows, value_rows)});
  });
  table.Layers("linear_attn.in_proj_qkvz", "attn_gate",
               [&](const TensorView& all) { return rows(all, 2 * key_rows + value_rows, kRest); });
  table.Layers("linear_attn.in_proj_ba", "ssm_ba");
  table.Layers("linear_attn.conv1d", "ssm_conv1d", Taps);
  table.Layers("linear_attn.dt_bias", "ssm_dt.bias");
  table.Layers("linear_attn.A_log", "ssm_a", DecayRate);
  table.Layers("linear_attn.out_proj", "ssm_out");
}

constexpr std::string_view kDeltaDefaults =
    R"({"rms_norm_eps": 1e-6, "head_dim": 256, "partial_rotary_factor": 0.25})";

}  // namespace

void WriteQwen35Keys(const HubConfig& config, const std::vector<std::string_view>& attention_types,
                     FamilyKeys& keys) {
  WriteDeltaKeys(config, attention_types, keys);
  std::vector<int32_t> sections = RopeOf(config).Counts("mrope_section");
  if (sections.empty()) sections = {11, 11, 10};
  sections.resize(4);
  keys.Ints("rope.dimension_sections", sections);
}

void Qwen35Tensors(const HubConfig& config, TensorTable& table) {
  const DeltaHeads heads(config);
  const TensorChange tiled = [&](const TensorView& view) { return heads.TiledRows(view); };
  MapDeltaNorms(table);
  table.Layers("linear_attn.in_proj_qkv", "attn_qkv",
               [&](const TensorView& qkv) { return heads.WithTiledValues(qkv); });
  table.Layers("linear_attn.conv1d", "ssm_conv1d",
               [&](const TensorView& qkv) { return heads.WithTiledValues(Taps(qkv)); });
  table.Layers("linear_attn.in_proj_z", "attn_gate", tiled);
  table.Layers("linear_attn.in_proj_a", "ssm_alpha", tiled);
  table.Layers("linear_attn.in_proj_b", "ssm_beta", tiled);
  table.Layers("linear_attn.dt_bias", "ssm_dt.bias", tiled);
  table.Layers("linear_attn.A_log", "ssm_a",
               [&](const TensorView& a) { return DecayRate(tiled(a)); });
  table.Layers("linear_attn.out_proj", "ssm_out",
               [&](const TensorView& out) { return heads.TiledColumns(out); });
}

extern const HubFamily kQwen35Folder = {
    {"qwen3_5", "qwen3_5_text", "qwen3_5_moe", "qwen3_5_moe_text"},
    kDeltaDefaults,
    Qwen35Keys,
    Qwen35Tensors};
extern const HubFamily kQwen3NextFolder = {
    {"qwen3_next"}, kDeltaDefaults, Qwen3NextKeys, Qwen3NextTensors};

}  // namespace kvasir
