// Qwen4 and Qwen3.8 Flash-Next: Qwen3.5 with mixers of residual streams, an index for attention, and an
// n-gram table. Folders have the table in shards, and the constants of its hashes as tensors.
#include <algorithm>
#include <string>
#include <utility>

#include "hub/families/qwen3_5.h"
#include "hub/families/shared.h"
#include "kernels/attention/stored_kv.h"

namespace kvasir {
namespace {

void WriteIndexKeys(const HubConfig& config, const std::vector<bool>& attends, FamilyKeys& keys) {
  if (config.Size("indexer_kv_heads", 1) != 1) config.Refuse("indexer_kv_heads", "must be 1");
  if (config.Size("indexer_compress_ratio", 4) != kGroupTokens)
    config.Refuse("indexer_compress_ratio", "must be 4");
  keys.Uint("attention.indexer.head_count", config.Size("indexer_n_heads"));
  keys.Uint("attention.indexer.key_length", config.Size("indexer_head_dim"));
  const uint32_t budget = config.Size("indexer_budget");
  if (budget % kGroupTokens != 0) config.Fail("indexer_budget", "must be a multiple of 4");
  keys.Uint("attention.indexer.top_k", budget);
  const uint32_t period = std::max(config.Size("full_attention_interval", 4), 1u);
  std::vector<int32_t> ratios(LayerCountOf(config));
  for (size_t i = 0; i < ratios.size(); ++i) {
    if (i < attends.size() ? attends[i] : (i + 1) % period == 0) ratios[i] = kGroupTokens;
  }
  keys.Ints("attention.compress_ratios", ratios);
}

void WriteNgramKeys(const HubConfig& config, FamilyKeys& keys) {
  const std::vector<int32_t> layers = config.Counts("ple_layer_ids");
  const uint32_t order = config.Size("ngram_size", 3);
  const uint32_t heads = config.Size("heads_per_ngram", 8);
  const uint32_t width = config.Size("ple_embed_dim|hidden_size");
  const uint32_t taps = config.Size("ple_conv_kernel_size", 4);
  if (layers.empty()) return;
  if (layers.size() > 1) return config.Refuse("ple_layer_ids", "must have at most one layer");
  if (layers[0] < 1 || std::cmp_greater(layers[0], LayerCountOf(config))) {
    return config.Fail("ple_layer_ids", "is not a layer of the model, counted from 1");
  }
  if (order < 2 || heads == 0) return config.Fail("ngram_size", "must be at least 2");
  const std::vector<int32_t> ends = config.Counts("eos_token_id");
  if (ends.empty()) return config.Fail("eos_token_id", "is missing, which the n-gram table needs");
  keys.Ints("ple.layers", {layers[0] - 1});
  keys.Uint("ple.ngram_size", order);
  keys.Uint("ple.heads_per_ngram", heads);
  keys.Uint("ple.conv_kernel", taps);
  // As in Transformers. llama.cpp's converter takes the last one.
  keys.Uint("ple.eos_token_id", static_cast<uint32_t>(ends.front()));
  if (config.Has("image_token_id")) keys.Uint("ple.image_token_id", config.Count("image_token_id"));
  keys.Uint("embedding_length_per_layer_input", width / heads / (order - 1));
}

void Qwen4Keys(const HubConfig& config, FamilyKeys& keys) {
  const std::string gate = config.Text("output_gate_type", "silu");
  if (gate != "silu" && gate != "sigmoid") config.Refuse("output_gate_type");
  if (config.Flag("attention_bias", false)) config.Refuse("attention_bias");
  keys.architecture = gate == "sigmoid" && config.Has(kExpertCountKey) ? "qwen4exp" : "qwen4";
  if (keys.architecture == "qwen4") keys.Bool("ssm.sigmoid_gate", gate == "sigmoid");
  const std::vector<std::string_view> sparse_types = {"full_attention", "indexed_attention"};
  WriteQwen35Keys(config, sparse_types, keys);
  keys.Uint("hyper_connection.count", config.Size("hc_count", 4));
  keys.Uint("hyper_connection.low_rank", config.Size("hc_lowrank", 320));
  WriteIndexKeys(config, LayersOfType(config, sparse_types, {"linear_attention"}), keys);
  WriteNgramKeys(config, keys);
}

void MapMixerTensor(const std::string& from, const std::string& to, TensorTable& table,
                    const TensorChange& change = {}) {
  table.Layers("attn_hyper_connection." + from, "hc_attn_" + to, change);
  table.Layers("mlp_hyper_connection." + from, "hc_ffn_" + to, change);
  table.Model("hyper_connection_mixer." + from, "output_hc_" + to, change);
}

std::string NgramSource(int32_t layer_id, std::string_view name) {
  return fmt::format("layers.{}.ple.ple_embedding.{}", layer_id - 1, name);
}

void Qwen4Tensors(const HubConfig& config, TensorTable& table) {
  Qwen35Tensors(config, table);
  MapMixerTensor("hc_norm", "norm", table, PlusOne);
  MapMixerTensor("input_mix_weight_down", "down", table);
  MapMixerTensor("input_mix_weight_up", "up", table);
  MapMixerTensor("block_inject_weight", "inject", table);
  const uint64_t query_rows =
      uint64_t{config.Size("indexer_n_heads")} * config.Size("indexer_head_dim");
  table.Layers("self_attn.indexer.index_qk_proj", "indexer.q_proj",
               [&](const TensorView& both) { return both.Slice(0, 0, query_rows); });
  table.Layers("self_attn.indexer.index_qk_proj", "indexer.k_proj",
               [&](const TensorView& both) { return both.Slice(0, query_rows); });
  table.Layers("self_attn.indexer.q_layernorm", "indexer.q_norm", PlusOne);
  table.Layers("self_attn.indexer.k_layernorm", "indexer.k_norm", PlusOne);
  table.Layers("ple.key_proj", "ple_key");
  table.Layers("ple.value_proj", "ple_value");
  table.Layers("ple.norm_key", "ple_norm_key", PlusOne);
  table.Layers("ple.norm_query", "ple_norm_query", PlusOne);
  table.Layers("ple.norm_conv", "ple_norm_conv", PlusOne);
  table.Layers("ple.conv1d", "ple_conv1d", Taps);
  for (const int32_t layer : config.Counts("ple_layer_ids")) {
    table.Model(NgramSource(layer, "ngram_embedding"), "per_layer_token_embd");
    table.Model(NgramSource(layer, "ngram_embedding.shard_*"), "per_layer_token_embd");
  }
}

void Qwen4Constants(const HubConfig& config, TensorTable& table, FamilyKeys& keys) {
  for (const int32_t layer : config.Counts("ple_layer_ids")) {
    keys.Longs("ple.layer_multipliers", table.Longs(NgramSource(layer, "layer_multipliers")));
    keys.Longs("ple.head_offsets", table.Longs(NgramSource(layer, "ngram_heads_offsets")));
    keys.Longs("ple.head_vocab_sizes", table.Longs(NgramSource(layer, "ngram_heads_vocab_sizes")));
  }
}

}  // namespace

extern const HubFamily kQwen4Folder = {
    {"qwen4", "qwen4_text"},
    R"({"rms_norm_eps": 1e-6, "head_dim": 256, "indexer_n_heads": 16, "indexer_head_dim": 256,
        "indexer_budget": 2048})",
    Qwen4Keys,
    Qwen4Tensors};
extern const HubFamily kQwen4MoeFolder = {
    {"qwen4_exp", "qwen4_exp_text", "qwen4_moe", "qwen4_moe_text"},
    R"({"rms_norm_eps": 1e-6, "head_dim": 256, "indexer_n_heads": 4, "indexer_head_dim": 256,
        "indexer_budget": 2048})",
    Qwen4Keys,
    Qwen4Tensors,
    Qwen4Constants};

}  // namespace kvasir
