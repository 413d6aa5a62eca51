// Llama and what shares its shape (SmolLM2, Mistral): pre-norm, grouped-query attention, SwiGLU.
// Source: Touvron et al. 2023, arXiv:2302.13971; Q and K rows are permuted by the converter, hence
// interleaved RoPE pairs. Llama 3's frequency scaling is a tensor of divisors that the converter
// computes. A sliding window, where a (Mistral) file names one, holds for every layer.
// Mixtral has routed experts in place of the feed-forward networks (arXiv:2401.04088).
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadLlama(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "llama", {"expert_count"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "llama"));
  common.attention.rope.pairing = RopePairing::kInterleaved;
  common.attention.qkv_bias = HasQkvBias(file);
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "llama", common.attention.rope));
  KV_ASSIGN_OR_RETURN(common.attention.window, ReadWindow(file, common.model));
  ModelConfig config = common.Stacked();
  KV_ASSIGN_OR_RETURN(const uint64_t expert_count, file.GetUintOr("llama.expert_count", 0));
  if (expert_count == 0) return config;
  if (file.FindTensor("blk.0.ffn_gate.0.weight") != nullptr) {
    return Unimplemented(
        "tensor 'blk.0.ffn_gate.0.weight': this file has an older form with tensors for each "
        "expert; use a newer conversion, or the model's folder");
  }
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "llama"));
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

}  // namespace

extern const Architecture kLlama = {
    .name = "llama", .read_config = ReadLlama, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
