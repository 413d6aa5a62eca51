// Llama and what shares its shape (SmolLM2, Mistral): pre-norm, grouped-query attention, SwiGLU.
// Source: Touvron et al. 2023, arXiv:2302.13971; Q and K rows are permuted by the converter, hence
// interleaved RoPE pairs. Llama 3's frequency scaling is a tensor of divisors that the converter
// computes. A sliding window, where a (Mistral) file names one, holds for every layer.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadLlama(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "llama"));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "llama"));
  common.attention.rope.pairing = RopePairing::kInterleaved;
  common.attention.qkv_bias = HasQkvBias(file);
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "llama", common.attention.rope));
  KV_ASSIGN_OR_RETURN(common.attention.window, ReadWindow(file, common.model));
  return common.Stacked();
}

}  // namespace

extern const Architecture kLlama = {
    .name = "llama", .read_config = ReadLlama, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
