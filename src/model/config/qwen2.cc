// Qwen2 and Qwen2.5: as Llama, with biases of q, k and v and RoPE pairs of halves. Source: Qwen2
// technical report, arXiv:2407.10671. Sliding windows of some layers (use_sliding_window), which no
// released model turns on and files cannot name layer by layer, are refused.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadQwen2(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "qwen2"));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "qwen2"));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qkv_bias = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "qwen2", common.attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  return common.Stacked();
}

}  // namespace

extern const Architecture kQwen2 = {
    .name = "qwen2", .read_config = ReadQwen2, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
