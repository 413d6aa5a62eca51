// Qwen3-VL, dense, text part: as Qwen3. Its RoPE gives sections of the pairs to time, height and
// width, but a token of text has one position for all three, so the sections change nothing. The
// "deepstack" layers add features of images only.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadQwen3Vl(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "qwen3vl",
                                               {"rope.dimension_sections", "n_deepstack_layers"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "qwen3vl"));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qk_norm = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "qwen3vl", common.attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  return common.Stacked();
}

}  // namespace

extern const Architecture kQwen3Vl = {
    .name = "qwen3vl", .read_config = ReadQwen3Vl, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
