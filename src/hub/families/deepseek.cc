// DeepSeek V3, Kimi K2, GLM-4.7 Flash and Mistral Small 4: latent attention and experts. GGUF splits the
// matrix that expands the latent KV into one for keys, which it transposes, and one for values.
#include "hub/families/shared.h"

namespace kvasir {
namespace {

void WriteLatentAttention(const HubConfig& config, FamilyKeys& keys) {
  WriteSizes(config, keys);
  WriteRope(config, keys, {.reads_mscale = true});
  const uint32_t rank = config.Size("kv_lora_rank");
  const uint32_t rope_dim = config.Size("qk_rope_head_dim");
  if (config.Has("q_lora_rank")) keys.Uint("attention.q_lora_rank", config.Size("q_lora_rank"));
  keys.Uint("attention.kv_lora_rank", rank);
  keys.Uint("attention.head_count_kv", 1);
  keys.Uint("attention.key_length", rank + rope_dim);
  keys.Uint("attention.value_length", rank);
  keys.Uint("attention.key_length_mla", config.Size("qk_nope_head_dim") + rope_dim);
  keys.Uint("attention.value_length_mla", config.Size("v_head_dim"));
  keys.Uint("rope.dimension_count", rope_dim);
  keys.Uint("vocab_size", config.Size("vocab_size"));
  if (!config.Flag("rope_interleave", true)) config.Refuse("rope_interleave");
  const HubConfig rope = RopeOf(config);
  if (const double all_dim = rope.Number("mscale_all_dim", 0); all_dim != 0) {
    if (rope.Number("mscale", 0) != all_dim) rope.Refuse("mscale", "must equal mscale_all_dim");
    keys.Float("rope.scaling.yarn_log_multiplier", 0.1 * all_dim);
  }
}

void DeepSeekKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "deepseek2";
  WriteLatentAttention(config, keys);
  WriteSigmoidExperts(config, keys);
}

void Mistral4Keys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "mistral4";
  WriteLatentAttention(config, keys);
  WriteSoftmaxExperts(config, keys);
  const HubConfig rope = RopeOf(config);
  keys.Float("attention.temperature_scale", rope.Number("llama_4_scaling_beta"));
  keys.Uint("attention.temperature_length", rope.Size("original_max_position_embeddings"));
}

void DeepSeekTensors(const HubConfig& config, TensorTable& table) {
  const TensorView::Shape by_head = {config.Size("num_attention_heads"), kRest,
                                     config.Size("kv_lora_rank")};
  const uint64_t key_dim = config.Size("qk_nope_head_dim");
  table.Layers("self_attn.kv_b_proj", "attn_k_b", [&](const TensorView& both) {
    return both.Reshape(by_head).Slice(1, 0, key_dim).Swap(1, 2);
  });
  table.Layers("self_attn.kv_b_proj", "attn_v_b",
               [&](const TensorView& both) { return both.Reshape(by_head).Slice(1, key_dim); });
  table.Layers("self_attn.kv_a_proj_with_mqa", "attn_kv_a_mqa");
  table.Layers("self_attn.kv_a_layernorm", "attn_kv_a_norm");
  table.Layers("self_attn.q_a_proj", "attn_q_a");
  table.Layers("self_attn.q_a_layernorm", "attn_q_a_norm");
  table.Layers("self_attn.q_b_proj", "attn_q_b");
}

void Mistral4Tensors(const HubConfig& config, TensorTable& table) {
  DeepSeekTensors(config, table);
  table.Layers("mlp.experts.gate_up_proj", "ffn_gate_up_exps.weight");
  table.Layers("mlp.experts.down_proj", "ffn_down_exps.weight");
}

}  // namespace

extern const HubFamily kDeepSeekFolder = {{"deepseek_v3", "kimi_k2", "kimi_k25", "glm4_moe_lite"},
                                          R"({"rms_norm_eps": 1e-6, "n_shared_experts": 1})",
                                          DeepSeekKeys,
                                          DeepSeekTensors};
extern const HubFamily kMistral4Folder = {{"mistral4"},
                                          R"({"rms_norm_eps": 1e-6, "n_shared_experts": 1})",
                                          Mistral4Keys,
                                          Mistral4Tensors};

}  // namespace kvasir
