// Qwen3-VL, text part: as Qwen3, dense or with experts. Its RoPE gives sections of the pairs to time, height and
// width, but a token of text has one position for all three, so the sections concern images only.
// The encoder's file says after how many layers images add further rows (DeepStack).
#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadQwen3VlLayers(const GgufFile& file, std::string_view name) {
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, name));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qk_norm = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, name, common.attention.rope));
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  common.model.images = ReadRopeSections(file, name, 20, 20);
  return common.Stacked();
}

StatusOr<ModelConfig> ReadQwen3Vl(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "qwen3vl",
                                               {"rope.dimension_sections", "n_deepstack_layers"}));
  return ReadQwen3VlLayers(file, "qwen3vl");
}

StatusOr<ModelConfig> ReadQwen3VlMoe(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, "qwen3vlmoe", {"rope.dimension_sections", "n_deepstack_layers", "expert_count"}));
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadQwen3VlLayers(file, "qwen3vlmoe"));
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "qwen3vlmoe"));
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

}  // namespace

extern const Architecture kQwen3Vl = {
    .name = "qwen3vl", .read_config = ReadQwen3Vl, .rope_tensors = kRopeDivisorsTensor};
extern const Architecture kQwen3VlMoe = {
    .name = "qwen3vlmoe", .read_config = ReadQwen3VlMoe, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
