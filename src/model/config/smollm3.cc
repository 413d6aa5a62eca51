// SmolLM3: as Llama, but every fourth layer has no RoPE. Files do not say which layers these are, so
// this is the released model's pattern.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

constexpr uint32_t kLayersForOneWithoutRope = 4;

StatusOr<ModelConfig> ReadSmolLm3(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "smollm3"));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "smollm3"));
  common.attention.rope.pairing = RopePairing::kInterleaved;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "smollm3", common.attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  ModelConfig config = common.Stacked();
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    if ((i + 1) % kLayersForOneWithoutRope == 0) config.layers[i].Find<Attention>()->rope = {};
  }
  return config;
}

}  // namespace

extern const Architecture kSmolLm3 = {
    .name = "smollm3", .read_config = ReadSmolLm3, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
