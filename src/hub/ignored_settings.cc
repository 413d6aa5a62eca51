#include "hub/ignored_settings.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <fnmatch.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>
#include <span>

#include "gguf/quoted_text.h"
#include "gguf/tokenizer_fields.h"
#include "hub/attention_keys.h"
#include "hub/family.h"
#include "hub/generation_settings.h"
#include "model/config/architecture.h"
#include "model/config/encoders.h"
#include "model/encoder/text_settings.h"

namespace kvasir {
namespace {

// clang-format off
constexpr const char* kHarmlessSettings[] = {
    // Notes, and hints for other programs.
    "_*", "*_version", "architectures", "auto_map", "model_type", "model_name", "*dtype",
    "quantization*", "id2label", "label2id", "unsloth_*", "transformers.js_config", "*_cache",
    "cache_*", "return_dict*", "output_attentions", "output_hidden_states", "*chunk_size*",
    "*_kernels", "*_tp", "ep_size", "*_overlap", "num_logits_to_keep", "max_length",
    "max_sequence_length", "*_token_id", "*_token_index", "tie_word_embeddings", "is_decoder",
    "is_llama_config",
    // Training.
    "*dropout*", "*_pdrop", "*init_*", "*_init", "initializer_*", "*aux*", "output_router_logits",
    "router_jitter_noise", "rescale_prenorm_residual", "time_step_floor", "time_step_m??",
    "gradient_checkpointing",
    // Images, sound and drafts, whose layers are skipped.
    "*vision*", "*audio*", "perceiver_config", "pixel_shuffle_factor",
    "*image*", "*video*", "mrope_*", "*mtp*", "*nextn*",
    // The tensors or other settings say the same.
    "vocab_size*", "attention_bias", "*conv_bias", "use_expert_bias", "use_routing_bias",
    "use_qk_norm", "num_heads", "num_routed_experts", "num_shared_experts", "attention_head_dim",
    "qk_head_dim", "block_dim", "block_norm_eps", "norm_eps*", "conv_dim*", "expand",
    "time_step_rank", "initial_context_length", "original_max_position_embeddings",
    "sliding_window_size", "max_window_layers", "*ngram_vocab_size_*", "split_ngram_parts", "seed",
    "number_of_conv_states",
    // These are unread only if the model lacks the part that they describe, or has a newer setting.
    "rope_theta", "partial_rotary_factor", "rotary_dim", "num_dense_layers", "n_shared_experts",
    "mamba_d_*", "mamba_n_*", "mamba_expand", "block_ffn_dim_multiplier", "block_multiple_of"};

// In encoders, these concern training, repeat another setting, or show in the tensors.
constexpr const char* kHarmlessEncoderSettings[] = {
    "*_bias", "*flash_attn", "fused_*", "summary_*", "sparse_pred*", "pooler_*", "sbert_*", "n_*",
    "sentence_transformers", "finetuning_task", "directionality", "output_past", "tie_weights_",
    "sinusoidal_pos_embds", "*_num_buckets", "position_embedding_type", "pad_vocab_size_multiple",
    "dense_seq_output", "use_xentropy", "rotary_scaling_factor", "reference_compile", "num_labels"};

constexpr const char* kHarmlessKeys[] = {
    // Notes on the file and on how it was made, and Kvasir's own keys.
    "general.*", "split.*", "quantize.*", "*.quantize_version", "*.quantized_??", "*.convert_type",
    "kvasir.*",
    // The tensors or other keys say the same, or they describe parts that are read elsewhere or skipped.
    "*.normalize_embeddings",
    "*.vocab_size", "*feed_forward_length", "*.expert_shared_count", "*.leading_dense_block_count",
    "*.attention.key_length", "*.attention.value_length", "*.full_attention_interval",
    "*.rope.scaling.finetuned", "*.rope.scaling.original_context_length",
    "*.rope.dimension_sections", "*.n_deepstack_layers", "*.nextn_predict_layers",
    "qwen3*.mrope_sections", "qwen3*.rope.mrope_section",
    "*.pooling_type", "*.classifier.*", "*.vision.*", "*.audio.*", "*.mm.*",
    "nemotron_h*.rope.*", "nemotron_h*.attention.layer_norm_epsilon",
    "granite*.ssm.*", "*.ple.image_token_id", "*.ple.seed", "*.ple.vocab_base",
    "*.ple.vocab_divisor", "*.ple.row_count", "*.ple.row_dimension", "qwen4exp.nextn_*", "*_feat_*",
    "tokenizer.*_token_id", "tokenizer.*_token_ids", "tokenizer.chat_template*", "*.add_sep_token",
    "tokenizer.ggml.suppress_tokens", "tokenizer.huggingface.json", "tokenizer.kvasir.*"};
// clang-format on

// Values that describe what Kvasir computes anyway.
constexpr std::string_view kAssumedSettings = R"({
    "attn_output_gate": true, "block_use_swiglu": true, "use_pos_enc": true, "moe_layer_freq": 1,
    "topk_method": "noaux_tc", "qk_norm_type": "per_layer", "mamba_hidden_act": "silu",
    "normalization_function": "rmsnorm", "output_gate_type": "swish", "interpolate_factor": 1,
    "full_attn_mod": 1,
    "length_penalty": 1, "num_beams": 1, "num_beam_groups": 1, "num_return_sequences": 1,
    "temperature": 1, "top_k": 50, "top_p": 1, "typical_p": 1, "repetition_penalty": 1})";

bool MatchesAny(std::span<const char* const> patterns, const std::string& name) {
  return std::any_of(patterns.begin(), patterns.end(),
                     [&](const char* pattern) { return fnmatch(pattern, name.c_str(), 0) == 0; });
}

void AddIgnored(std::string_view where, const std::set<std::string>& names,
                std::vector<std::string>& warnings) {
  if (names.empty()) return;
  constexpr size_t kMaxShown = 20;
  std::vector<std::string> shown;
  for (const std::string& name : names) {
    if (shown.size() < kMaxShown) shown.push_back(Quoted(name));
  }
  warnings.push_back(
      fmt::format("{} has {}{}, which Kvasir ignores; answers may differ from other programs'",
                  where, fmt::join(shown, ", "), names.size() > kMaxShown ? " and more" : ""));
}

std::set<std::string> IgnoredInConfig(const HubConfig& config) {
  const SortedJson assumed = ReadSortedJson(kAssumedSettings);
  std::set<std::string> names;
  for (const HubConfig& object : {config, RopeOf(config)}) {
    for (const auto& item : object.json().items()) {
      const std::string& key = item.key();
      const SortedJson& value = item.value();
      if (value.empty() || value == false || value == 0 || config.WasAsked(key) ||
          MatchesAny(kHarmlessSettings, key) || value == assumed.value(key, SortedJson())) {
        continue;
      }
      if (IsEncoderConfig(config) && MatchesAny(kHarmlessEncoderSettings, key)) continue;
      // MiniMax has 1 for each layer with full attention.
      if (key == "attn_type_list" && value == SortedJson(value.size(), 1)) continue;
      if (key == "sliding_window" && !config.Flag("use_sliding_window", true)) continue;
      names.insert(key);
    }
  }
  return names;
}

// Transformers applies these on top of tokenizer.json.
std::set<std::string> IgnoredForTokenizer(const TextFiles& files, const GgufFile& view) {
  const auto file = files.find("tokenizer_config.json");
  const auto model = view.FindString("tokenizer.ggml.model");
  if (file == files.end() || model == "bert" || model == "t5") return {};
  const StatusOr<HubConfig> settings = HubConfig::Parse(file->first, file->second);
  if (!settings.ok()) return {};
  std::set<std::string> names;
  for (const char* key : {"do_lower_case", "split_special_tokens", "fix_mistral_regex"}) {
    if (settings->Flag(key, false)) names.insert(key);
  }
  for (const auto& [key, own] : {std::pair("add_prefix_space", "tokenizer.ggml.add_space_prefix"),
                                 std::pair("add_bos_token", "tokenizer.ggml.add_bos_token")}) {
    const bool applied = view.FindBool(own).value_or(false);
    if (settings->Flag(key, applied) != applied) names.insert(key);
  }
  return names;
}

}  // namespace

void WarnOfIgnoredSettings(const HubConfig& config, const TextFiles& files, const GgufFile& view,
                           std::vector<std::string>& warnings) {
  AddIgnored("config.json", IgnoredInConfig(config), warnings);
  AddIgnored("tokenizer_config.json", IgnoredForTokenizer(files, view), warnings);
  const auto file = files.find("generation_config.json");
  if (file == files.end()) return;
  const StatusOr<HubConfig> generation = HubConfig::Parse(file->first, file->second);
  if (generation.ok()) AddIgnored(file->first, IgnoredGenerationSettings(*generation), warnings);
}

void RefuseIgnoredSettings(const HubConfig& config) {
  for (const std::string& key : IgnoredInConfig(config)) {
    config.Refuse(key, "is unknown and may change the answers; remove it to run without it");
  }
}

Status WarnOfIgnoredKeys(const GgufFile& file, std::vector<std::string>& warnings) {
  // After an error, many keys are unread.
  if (!CheckModel(file).ok()) return OkStatus();
  const std::string_view family = *file.FindString("general.architecture");
  const bool refuses_unknown = IsTextEncoder(file) || FindArchitecture(family)->refuses_unknown;
  const std::string prefix = fmt::format("{}.", family);
  if (family == "gemma-embedding" && file.FindTensor("dense_2.weight") == nullptr) {
    warnings.emplace_back(
        "the file lacks EmbeddingGemma's Dense tensors, so its embeddings differ from the "
        "model's; use another file or the original repository");
  }
  const StatusOr<ModelConfig> config = ReadModelConfig(file);  // An encoder has none.
  std::set<std::string> names;
  for (const std::string_view key : file.KeysUnreadBy([](const GgufFile& watched) {
         (void)CheckModel(watched);
         (void)ReadTokenizerFields(watched);
       })) {
    const GgufEntry& entry = *file.FindEntry(key);
    const bool is_off = entry.AsBool() == false || entry.AsUint() == 0u || entry.AsFloat() == 0.0;
    const bool is_sampler =
        key == "general.sampling.mirostat" || key == "general.sampling.sequence";
    if (!is_off && (is_sampler || !MatchesAny(kHarmlessKeys, std::string(key)))) {
      if (!refuses_unknown && IsAttentionKey(key) && HoldsAnyway(file, *config, entry)) continue;
      if ((refuses_unknown || IsAttentionKey(key)) && key.starts_with(prefix)) {
        return Unimplemented(
            "metadata key {} is unknown and may change the answers; use another file or the "
            "model's folder{}",
            Quoted(key), AtOffset(entry.offset));
      }
      names.emplace(key);
    }
  }
  // ReadRopeScaling looks at this one, and passes over it.
  constexpr std::string_view kMultiplier = "llama.rope.scaling.yarn_log_multiplier";
  if (file.FindFloat(kMultiplier) == 1.0) names.emplace(kMultiplier);
  AddIgnored("the file", names, warnings);
  return OkStatus();
}

}  // namespace kvasir
