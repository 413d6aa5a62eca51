// MiniMax M2: one norm over all heads of q and one over those of k, RoPE on a part of each head, and
// experts with a sigmoid router in every layer.
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadMiniMaxM2(const GgufFile& file, uint32_t /*context_tokens*/) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "minimax-m2", {"expert_count"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common,
                      ReadCommonConfig(file, "minimax-m2", /*partial_rope=*/true));
  Attention& attention = common.attention;
  attention.rope.pairing = RopePairing::kHalves;
  attention.qk_norm = attention.qk_norm_across_heads = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "minimax-m2", attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  const Experts defaults = {.routing = {.scoring = ExpertScoring::kSigmoid}, .choice_bias = true};
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "minimax-m2", defaults));
  ModelConfig config = common.Stacked();
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

}  // namespace

extern const Architecture kMiniMaxM2 = {
    .name = "minimax-m2", .read_config = ReadMiniMaxM2, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
