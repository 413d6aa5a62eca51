#include "hub/family_of_gguf.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <string>
#include <string_view>
#include <utility>

#include "gguf/quoted_text.h"

namespace kvasir {
namespace {

using GgufAndHubName = std::pair<std::string_view, std::string_view>;

// The architectures whose model_type is spelled otherwise. Granite's hybrid family also has the rules of
// the dense one, and a hybrid without recurrent layers has the dense one's architecture.
constexpr GgufAndHubName kTypesOfArchitectures[] = {{"deepseek2", "deepseek_v3"},
                                                    {"glm4moe", "glm4_moe"},
                                                    {"gpt-oss", "gpt_oss"},
                                                    {"granite", "granitemoehybrid"},
                                                    {"granitehybrid", "granitemoehybrid"},
                                                    {"lfm2moe", "lfm2_moe"},
                                                    {"minimax-m2", "minimax_m2"},
                                                    {"muse-glimmer", "muse_glimmer"},
                                                    {"nemotron_h_moe", "nemotron_h"},
                                                    {"qwen35", "qwen3_5"},
                                                    {"qwen35moe", "qwen3_5_moe"},
                                                    {"qwen3moe", "qwen3_moe"},
                                                    {"qwen3next", "qwen3_next"},
                                                    {"qwen3vl", "qwen3_vl"},
                                                    {"qwen3vlmoe", "qwen3_vl_moe"},
                                                    {"qwen4exp", "qwen4_exp"}};

constexpr GgufAndHubName kSettingsOfKeys[] = {
    {"embedding_length", "hidden_size"},
    {"expert_count", "num_experts"},
    {"attention.head_count", "num_attention_heads"},
    {"attention.key_length", "head_dim"},
    {"attention.kv_lora_rank", "kv_lora_rank"},
    {"attention.shared_kv_layers", "num_kv_shared_layers"},
    {"attention.indexer.head_count", "indexer_n_heads"},
    {"attention.indexer.key_length", "indexer_head_dim"},
    {"ssm.group_count", "linear_num_key_heads"},
    {"ssm.state_size", "linear_key_head_dim"},
    {"ssm.time_step_rank", "linear_num_value_heads"}};

// The largest value, if the key has one for each layer. 0 if it is absent.
uint64_t SizeOfKey(const GgufFile& file, const std::string& key) {
  uint64_t size = file.FindUint(key).value_or(0);
  const GgufNumbers by_layer = file.GetNumbers(key).value_or(GgufNumbers());
  for (uint64_t i = 0; i < by_layer.size(); ++i) size = std::max<uint64_t>(size, by_layer.Int(i));
  return size;
}

}  // namespace

StatusOr<FolderModel> FolderModelOf(const GgufFile& file) {
  KV_ASSIGN_OR_RETURN(const std::string_view architecture, file.GetString("general.architecture"));
  const auto* const other =
      std::ranges::find(kTypesOfArchitectures, architecture, &GgufAndHubName::first);
  const HubFamily* const family =
      FindHubFamily(other == std::end(kTypesOfArchitectures) ? architecture : other->second);
  if (family == nullptr) {
    return Unimplemented(
        "a base of the architecture {} takes only GGUF adapters; convert it with llama.cpp",
        Quoted(architecture));
  }
  const auto size = [&](std::string_view key) {
    return SizeOfKey(file, fmt::format("{}.{}", architecture, key));
  };
  SortedJson settings;
  for (const auto& [key, setting] : kSettingsOfKeys) {
    if (size(key) > 0) settings[std::string(setting)] = size(key);
  }
  settings["num_hidden_layers"] = size("block_count") - size("nextn_predict_layers");
  if (const uint64_t heads = size("ssm.time_step_rank"); heads > 0)
    settings["linear_value_head_dim"] = size("ssm.inner_size") / heads;
  if (size("attention.kv_lora_rank") > 0) {
    const uint64_t width = size("attention.key_length_mla");
    settings["qk_nope_head_dim"] =
        (width > 0 ? width : size("attention.key_length")) - size("rope.dimension_count");
  }
  KV_ASSIGN_OR_RETURN(const HubConfig config,
                      HubConfig::Parse("the base's settings", DumpSortedJson(settings)));
  FolderModel model = {family, config, config, {}, {}};
  model.keys.architecture = architecture;
  return model;
}

}  // namespace kvasir
