// Qwen3, dense: as Llama, with RMS norms of the heads of q and k, a head dimension of its own and
// RoPE pairs of halves; no biases. Source: Qwen3 technical report, arXiv:2505.09388.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadQwen3(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "qwen3"));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "qwen3"));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qk_norm = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "qwen3", common.attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  return common.Stacked();
}

}  // namespace

extern const Architecture kQwen3 = {
    .name = "qwen3", .read_config = ReadQwen3, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
