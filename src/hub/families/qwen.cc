// Qwen2, Qwen2.5, Qwen3 and the text part of Qwen3-VL. Their tensors have the usual names and orders.
#include "hub/family.h"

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

}  // namespace kvasir
