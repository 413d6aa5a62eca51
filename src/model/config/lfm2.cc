// LFM2 and LFM2.5: most layers have a short convolution in place of attention, and the others
// attention as Qwen3 has it. With experts, the first layers are dense, and the router's scores are
// sigmoids with a bias for the choice. Source: LFM2 technical report, arXiv:2511.23404.
//
// LFM3 also has norms after its parts, a gate for each head, and windows in some layers. In the other
// layers only some pairs of a head turn; files give the rest a divisor of 1e30.
#include <utility>

#include "model/config/architecture.h"
#include "model/config/expert_keys.h"
#include "model/config/recurrent_keys.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<CommonConfig> ReadLfmAttention(const GgufFile& file, std::string_view name) {
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadHybridConfig(file, name));
  common.attention.rope.pairing = RopePairing::kHalves;
  common.attention.qk_norm = true;
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, name, common.attention.rope));
  return common;
}

StatusOr<ModelConfig> WithShortConvolutions(const GgufFile& file, ModelConfig config) {
  KV_ASSIGN_OR_RETURN(const uint32_t taps,
                      ReadSize(file, config.architecture + ".shortconv.l_cache", kMaxTaps));
  UseWhereNoKvHeads(ShortConvolution{.width = config.d_model, .taps = taps}, config);
  return config;
}

StatusOr<ModelConfig> ReadLfm2Layers(const GgufFile& file, std::string_view name) {
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadLfmAttention(file, name));
  common.model.output_norm = "token_embd_norm.weight";  // Despite its name, it comes last.
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));
  return WithShortConvolutions(file, common.Stacked());
}

StatusOr<ModelConfig> ReadLfm2(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "lfm2"));
  return ReadLfm2Layers(file, "lfm2");
}

StatusOr<ModelConfig> ReadLfm2Moe(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "lfm2moe", {"expert_count"}));
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadLfm2Layers(file, "lfm2moe"));
  Experts defaults;
  defaults.routing.scoring = ExpertScoring::kSigmoid;
  KV_ASSIGN_OR_RETURN(const Experts experts, ReadExperts(file, "lfm2moe", defaults));
  KV_RETURN_IF_ERROR(UseExperts(file, experts, config));
  return config;
}

StatusOr<ModelConfig> ReadLfm3(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(file, "lfm3"));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadLfmAttention(file, "lfm3"));
  common.attention.gate = AttentionGate::kOneForEachHead;
  common.post_norms = file.FindTensor("blk.0.post_attention_norm.weight") != nullptr;
  ModelConfig config = common.Stacked();
  KV_RETURN_IF_ERROR(UseUnscaledWindows(file, /*period=*/1, config));
  return WithShortConvolutions(file, std::move(config));
}

}  // namespace

extern const Architecture kLfm2 = {
    .name = "lfm2", .read_config = ReadLfm2, .rope_tensors = kRopeDivisorsTensor};
extern const Architecture kLfm2Moe = {
    .name = "lfm2moe", .read_config = ReadLfm2Moe, .rope_tensors = kRopeDivisorsTensor};
extern const Architecture kLfm3 = {
    .name = "lfm3", .read_config = ReadLfm3, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
