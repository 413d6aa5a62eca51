// Olmo 2 and Olmo 3. Their post_attention_layernorm does come after attention.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void Olmo2Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "olmo2";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  if (config.Flag("attention_bias", false)) config.Refuse("attention_bias");
}

void Olmo3Keys(const HubConfig& config, FamilyKeys& keys) {
  Olmo2Keys(config, keys);
  std::vector<bool> windowed = LayersOfType(config, {"sliding_attention"}, {"full_attention"});
  while (windowed.size() < LayerCountOf(config)) windowed.push_back(windowed.size() % 4 != 3);
  WriteUnscaledWindows(config, windowed, keys);
}

void OlmoTensors(const HubConfig&, TensorTable& table) {
  table.Layers("post_attention_layernorm", "post_attention_norm");
  table.Layers("post_feedforward_layernorm", "post_ffw_norm");
}

}  // namespace

extern const HubFamily kOlmo2Folder = {{"olmo2"},
                                       R"({"rms_norm_eps": 1e-5, "max_position_embeddings": 2048})",
                                       Olmo2Keys,
                                       OlmoTensors};
extern const HubFamily kOlmo3Folder = {
    {"olmo3"},
    R"({"rms_norm_eps": 1e-5, "max_position_embeddings": 2048, "rope_theta": 5e5,
        "sliding_window": 4096})",
    Olmo3Keys,
    OlmoTensors};

}  // namespace kvasir
