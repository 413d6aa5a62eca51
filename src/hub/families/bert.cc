// BERT and its descendants, which encode text. EmbeddingGemma is in gemma.cc.
#include <nlohmann/json.hpp>

#include "base/ids.h"
#include "gguf/vector_keys.h"
#include "hub/family.h"

namespace kvasir {
namespace {

// A setting of these names must have this value. All but the first two are nomic-bert's.
constexpr std::string_view kFixedBertSettings = R"({
    "is_decoder": false, "is_causal": false, "causal": false, "prenorm": false, "parallel_block": false,
    "use_rms_norm": false, "activation_function": "swiglu", "moe_every_n_layers": 0,
    "rotary_emb_fraction": 1, "rotary_emb_interleaved": false, "rotary_emb_scale_base": null,
    "scale_attn_weights": true, "scale_attn_by_inverse_layer_idx": false})";

// A name in GGUF, and then those that the families have for it.
using BertNames = std::array<std::string_view, 6>;

constexpr BertNames kBertStemNames[] = {
    {"token_embd", "embeddings.word_embeddings", "embeddings.tok_embeddings"},
    {"token_types", "embeddings.token_type_embeddings"},
    {"token_embd_norm", "embeddings.LayerNorm", "embeddings.norm", "emb_ln"},
    {"rel_bias", "encoder.relative_attention_bias"},
    {"output_norm", "final_norm"},
    {"cls", "classifier.dense", "pre_classifier", "head.dense", "pooler.dense"},
    {"cls.norm", "head.norm"},
    {"cls.output", "classifier", "classifier.out_proj"}};

constexpr BertNames kBertLayerNames[] = {
    {"attn_norm", "attn_norm"},
    {"attn_qkv", "attn.Wqkv"},
    {"attn_q", "attention.self.query", "attention.q_lin", "attention.attn.q"},
    {"attn_k", "attention.self.key", "attention.k_lin", "attention.attn.k"},
    {"attn_v", "attention.self.value", "attention.v_lin", "attention.attn.v"},
    {"attn_output", "attention.output.dense", "attention.out_lin", "attention.attn.o",
     "attn.out_proj", "attn.Wo"},
    {"attn_output_norm", "attention.output.LayerNorm", "sa_layer_norm", "attention.LayerNorm",
     "norm1", "post_attention_layernorm"},
    {"ffn_norm", "mlp_norm"},
    {"ffn_up", "intermediate.dense", "ffn.lin1", "mlp.fc11", "mlp.Wi"},
    {"ffn_gate", "mlp.fc12"},
    {"ffn_down", "output.dense", "ffn.lin2", "mlp.fc2", "mlp.Wo"},
    {"layer_output_norm", "output.LayerNorm", "output_layer_norm", "norm2", "post_mlp_layernorm"}};

// RoBERTa and MPNet count positions from the row after the padding token's.
uint32_t FirstPositionOf(const HubConfig& config) {
  const std::string type = config.Text("model_type");
  return type == "mpnet" ? 2 : type.ends_with("roberta") ? config.Count("pad_token_id", 1) + 1 : 0;
}

void SharedBertKeys(const HubConfig& config, std::string_view activation, FamilyKeys& keys) {
  keys.Uint("block_count", LayerCountOf(config));
  keys.Uint("context_length",
            config.Size("max_trained_positions|max_position_embeddings") - FirstPositionOf(config));
  keys.Uint("embedding_length", config.Size("hidden_size|dim|n_embd"));
  keys.Uint("feed_forward_length", config.Size("intermediate_size|hidden_dim|n_inner"));
  keys.Uint("attention.head_count", config.Size("num_attention_heads|n_heads|n_head"));
  if (config.Has("head_dim")) keys.Uint("attention.key_length", config.Size("head_dim"));
  keys.Float("attention.layer_norm_epsilon",
             config.Number("norm_eps|layer_norm_eps|layer_norm_epsilon", 1e-12));
  keys.Bool("attention.causal", false);
  if (config.Has(activation)) keys.String("hidden_activation", config.Text(activation));
  const SortedJson fixed = ReadSortedJson(kFixedBertSettings);
  for (const auto& [key, value] : fixed.items()) {
    if (config.Has(key) && *config.Find(key) != value) config.Refuse(key);
  }
}

double PlainRopeBase(const HubConfig& config, std::string_view layer_type, double fallback) {
  const HubConfig rope = RopeOf(config, layer_type);
  // "dynamic" changes nothing within the trained length.
  const std::string type = rope.Text("rope_type|type", "default");
  if (type != "default" && type != "dynamic") rope.Refuse("rope_type|type");
  return rope.Number("rope_theta", fallback);
}

void BertKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = config.Text("model_type") == "mpnet" ? "mpnet" : "bert";
  constexpr std::string_view kPositions = "position_embedding_type";
  if (config.Text(kPositions, "absolute") != "absolute") config.Refuse(kPositions);
  SharedBertKeys(config, "activation|hidden_act", keys);
}

void NomicBertKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "nomic-bert";
  SharedBertKeys(config, "hidden_act", keys);
  keys.Float("rope.freq_base",
             PlainRopeBase(config, "full_attention", config.Number("rotary_emb_base", 1e3)));
}

void ModernBertKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "modern-bert";
  SharedBertKeys(config, "hidden_activation|hidden_act", keys);
  const double base = PlainRopeBase(config, "full_attention", config.Number("global_rope_theta"));
  keys.Float("rope.freq_base", base);
  keys.Float("rope.freq_base_swa",
             PlainRopeBase(config, "sliding_attention", config.Number("local_rope_theta", base)));
  keys.String("classifier.activation", config.Text("classifier_activation", "gelu"));
  keys.Uint("attention.sliding_window", config.Size("local_attention", 128));
  keys.Uint("attention.sliding_window_pattern", config.Size("global_attn_every_n_layers", 3));
  const auto windowed = LayersOfType(config, {"sliding_attention"}, {"full_attention"});
  if (!windowed.empty()) keys.Bools("attention.sliding_window_pattern", windowed);
  const std::string pooling = config.Text("classifier_pooling", "cls");
  if (pooling != "cls" && pooling != "mean") config.Refuse("classifier_pooling");
  keys.Uint("classifier.pooling_type",
            Index(pooling == "cls" ? PoolingType::kFirst : PoolingType::kMean));
}

void BertTensors(const HubConfig& config, TensorTable& table) {
  const auto rename = [&](const BertNames& names, const std::string& from, std::string to) {
    to += names[0];
    for (size_t i = 1; i < names.size() && !names[i].empty(); ++i) {
      const std::string name = from + std::string(names[i]);
      // RoBERTa's classifier replaces the pooler, which a folder may still have.
      if (name == "pooler.dense" && FirstPositionOf(config) != 0) continue;
      table.Model(name, to);
      table.Model(name + ".gamma", to + ".weight");  // The first checkpoints have these names.
      table.Model(name + ".beta", to + ".bias");
    }
  };
  for (const BertNames& names : kBertStemNames) rename(names, "", "");
  for (uint32_t i = 0; i < table.layer_count(); ++i) {
    for (const char* layers : {"encoder.layer", "transformer.layer", "encoder.layers", "layers"}) {
      for (const BertNames& names : kBertLayerNames)
        rename(names, fmt::format("{}.{}.", layers, i), fmt::format("blk.{}.", i));
    }
  }
  table.Model("embeddings.position_embeddings", "position_embd",
              [&](const TensorView& rows) { return rows.Slice(0, FirstPositionOf(config)); });
  // These are the heads for pretraining, and constants.
  for (const char* unused : {"cls.", "lm_head.", "vocab_", "decoder.", "pooler.",
                             "embeddings.position_ids", "embeddings.token_type_ids"}) {
    table.Skip(unused);
  }
}

}  // namespace

extern const HubFamily kBertFolder = {
    {"bert", "distilbert", "roberta", "xlm-roberta", "mpnet"}, "{}", BertKeys, BertTensors};
extern const HubFamily kNomicBertFolder = {
    {"nomic_bert"}, R"({"max_position_embeddings": 2048})", NomicBertKeys, BertTensors};
extern const HubFamily kModernBertFolder = {
    {"modernbert"},
    R"({"norm_eps": 1e-5, "hidden_activation": "gelu", "global_rope_theta": 16e4, "local_rope_theta": 1e4})",
    ModernBertKeys,
    BertTensors};

}  // namespace kvasir
