// Qwen2, Qwen2.5, Qwen3 and the text part of Qwen3-VL. Their tensors have the usual names.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void Qwen2Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "qwen2";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  RefuseSlidingWindows(config);
}

void Qwen3Keys(const HubConfig& config, FamilyKeys& keys) {
  Qwen2Keys(config, keys);
  keys.architecture = "qwen3";
  if (config.Flag("attention_bias", false)) config.Refuse("attention_bias");
}

void Qwen3VlKeys(const HubConfig& config, FamilyKeys& keys) {
  Qwen3Keys(config, keys);
  keys.architecture = "qwen3vl";
  std::vector<int32_t> sections = RopeOf(config).Counts("mrope_section");
  if (sections.empty()) sections = {24, 20, 20};
  sections.resize(4);
  keys.Ints("rope.dimension_sections", sections);
  keys.Uint("n_deepstack_layers", 0);
}

void Qwen3VlMoeKeys(const HubConfig& config, FamilyKeys& keys) {
  Qwen3VlKeys(config, keys);
  keys.architecture = "qwen3vlmoe";
  WriteQwenExperts(config, keys);
}

// The released folders have each expert's matrices transposed. Like Transformers, this goes by the shape.
void Qwen3VlMoeTensors(const HubConfig& config, TensorTable& table) {
  const uint64_t width = config.Size("hidden_size");
  const auto with_width_at = [width](size_t axis, const TensorView& experts) {
    const TensorView::Shape& shape = experts.shape();
    return shape.size() == 3 && shape[axis] != width ? experts.Swap(1, 2) : experts;
  };
  table.Layers("mlp.experts.gate_up_proj", "ffn_gate_exps.weight",
               [&](const TensorView& both) { return HalfOfRows(0)(with_width_at(2, both)); });
  table.Layers("mlp.experts.gate_up_proj", "ffn_up_exps.weight",
               [&](const TensorView& both) { return HalfOfRows(1)(with_width_at(2, both)); });
  table.Layers("mlp.experts.down_proj", "ffn_down_exps.weight",
               [&](const TensorView& down) { return with_width_at(1, down); });
}

}  // namespace

extern const HubFamily kQwen2Folder = {
    {"qwen2"}, R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 32768})", Qwen2Keys};
extern const HubFamily kQwen3Folder = {
    {"qwen3"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 32768, "head_dim": 128})",
    Qwen3Keys};
extern const HubFamily kQwen3VlFolder = {
    {"qwen3_vl", "qwen3_vl_text"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 128000, "head_dim": 128, "rope_theta": 5e5})",
    Qwen3VlKeys};
extern const HubFamily kQwen3VlMoeFolder = {
    {"qwen3_vl_moe", "qwen3_vl_moe_text"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 128000, "rope_theta": 5e5})",
    Qwen3VlMoeKeys,
    Qwen3VlMoeTensors};

}  // namespace kvasir
