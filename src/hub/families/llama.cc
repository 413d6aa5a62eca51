// Llama, and the families that differ from it in a few settings only. GGUF files of all these
// have the rows of q and k reordered.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void LlamaKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "llama";
  WriteSizes(config, keys);
  WriteRope(config, keys);
  if (config.Flag("mlp_bias", false)) config.Refuse("mlp_bias");
}

void WriteWindowOfAllLayers(const HubConfig& config, FamilyKeys& keys) {
  LayersOfType(config, {}, {config.Has("sliding_window") ? "sliding_attention" : "full_attention"});
  if (config.Has("sliding_window"))
    keys.Uint("attention.sliding_window", config.Size("sliding_window"));
}

void MistralKeys(const HubConfig& config, FamilyKeys& keys) {
  LlamaKeys(config, keys);
  WriteWindowOfAllLayers(config, keys);
}

void MixtralKeys(const HubConfig& config, FamilyKeys& keys) {
  MistralKeys(config, keys);
  WriteExperts(config, keys);
}

void Ministral3Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "mistral3";
  const HubConfig rope = RopeOf(config);
  // The multiplier of the logarithm only describes an mscale of 1.
  const bool has_multiplier = rope.Number("mscale", 0) == 1 && rope.Has("mscale_all_dim");
  WriteSizes(config, keys);
  WriteRope(config, keys, {.reads_mscale = has_multiplier});
  WriteWindowOfAllLayers(config, keys);
  if (has_multiplier) keys.Float("rope.scaling.yarn_log_multiplier", rope.Number("mscale_all_dim"));
  keys.Float("attention.temperature_scale", rope.Number("llama_4_scaling_beta", 0));
}

void GraniteKeys(const HubConfig& config, FamilyKeys& keys) {
  LlamaKeys(config, keys);
  keys.architecture = "granite";
  WriteGraniteScales(config, keys);
}

void SmolLm3Keys(const HubConfig& config, FamilyKeys& keys) {
  LlamaKeys(config, keys);
  keys.architecture = "smollm3";
  RefuseSlidingWindows(config);
  // GGUF has no key for the layers without RoPE. Despite its name, the list has 1 for RoPE.
  const std::vector<int32_t> turns = config.Counts("no_rope_layers");
  const uint32_t interval = config.Size("no_rope_layer_interval", 4);
  for (uint32_t i = 0; i < LayerCountOf(config); ++i) {
    if ((i < turns.size() ? turns[i] != 0 : (i + 1) % interval != 0) == ((i + 1) % 4 != 0))
      continue;
    config.Refuse("no_rope_layers|no_rope_layer_interval",
                  "is not supported: exactly every fourth layer must be without RoPE");
  }
}

void LlamaTensors(const HubConfig& config, TensorTable& table) {
  table.Layers("self_attn.q_proj", "attn_q", InterleavedPairs(HeadDimOf(config)));
  table.Layers("self_attn.k_proj", "attn_k", InterleavedPairs(HeadDimOf(config)));
}

void MixtralTensors(const HubConfig& config, TensorTable& table) {
  LlamaTensors(config, table);
  MapSparseBlocks(table);
}

constexpr std::string_view kLlamaDefaults =
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 2048})";

}  // namespace

extern const HubFamily kLlamaFolder = {
    {"llama", "idefics3", "smolvlm"}, kLlamaDefaults, LlamaKeys, LlamaTensors};
extern const HubFamily kGraniteFolder = {{"granite"}, kLlamaDefaults, GraniteKeys, LlamaTensors};
extern const HubFamily kMistralFolder = {
    {"mistral"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 131072, "num_key_value_heads": 8,
        "sliding_window": 4096})",
    MistralKeys,
    LlamaTensors};
extern const HubFamily kMixtralFolder = {
    {"mixtral"},
    R"({"rms_norm_eps": 1e-5, "max_position_embeddings": 131072, "num_key_value_heads": 8,
        "rope_theta": 1e6, "num_local_experts": 8, "num_experts_per_tok": 2})",
    MixtralKeys,
    MixtralTensors};
extern const HubFamily kMinistral3Folder = {
    {"ministral3", "mistral3"},
    R"({"rms_norm_eps": 1e-5, "num_key_value_heads": 8, "head_dim": 128})",
    Ministral3Keys,
    LlamaTensors};
extern const HubFamily kSmolLm3Folder = {
    {"smollm3"},
    R"({"rms_norm_eps": 1e-6, "max_position_embeddings": 32768, "num_key_value_heads": 4,
        "rope_theta": 2e6})",
    SmolLm3Keys,
    LlamaTensors};

}  // namespace kvasir
