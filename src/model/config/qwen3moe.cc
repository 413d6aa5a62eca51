// Qwen3 MoE: as Qwen3, with routed experts in place of the feed-forward networks.
// Source: Qwen3 technical report, arXiv:2505.09388.
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadQwen3Moe(const GgufFile& file, uint32_t /*context_tokens*/) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "qwen3moe", {"expert_count"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "qwen3moe"));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qk_norm = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "qwen3moe", common.attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "qwen3moe"));
  ModelConfig config = common.Stacked();
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

}  // namespace

extern const Architecture kQwen3Moe = {
    .name = "qwen3moe", .read_config = ReadQwen3Moe, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
