// Granite 3 and 4, dense: as Llama, with four constant scales that the file gives. They multiply
// the embeddings, the scores and what each part adds, and divide the logits. The converter gives
// Granite 4 models without recurrent layers this architecture, with keys for such layers that mean
// nothing here.
#include "model/config/architecture.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

StatusOr<ModelConfig> ReadGranite(const GgufFile& file, uint32_t) {
  KV_RETURN_IF_ERROR(RefuseUnsupportedFeatures(
      file, "granite", {"embedding_scale", "attention.scale", "residual_scale", "logit_scale"}));
  KV_ASSIGN_OR_RETURN(CommonConfig common, ReadCommonConfig(file, "granite"));
  Attention& attention = common.attention;
  attention.rope.pairing = RopePairing::kInterleaved;
  attention.qkv_bias = HasQkvBias(file);
  KV_RETURN_IF_ERROR(ReadRopeScaling(file, "granite", attention.rope));
  // Granite's files use this key to say whether the model has RoPE at all.
  KV_ASSIGN_OR_RETURN(const bool turns, file.GetBoolOr("granite.rope.scaling.finetuned", true));
  if (!turns) attention.rope = {};
  KV_RETURN_IF_ERROR(RefuseWindow(file, common.model));

  KV_ASSIGN_OR_RETURN(common.model.embedding_scale,
                      ReadPositiveOr(file, "granite.embedding_scale", 1.0));
  KV_ASSIGN_OR_RETURN(attention.scale,
                      ReadPositiveOr(file, "granite.attention.scale", attention.scale));
  KV_ASSIGN_OR_RETURN(const double divisor, ReadPositiveOr(file, "granite.logit_scale", 1.0));
  common.model.logit_scale = 1.0 / divisor;
  KV_ASSIGN_OR_RETURN(const double residual, ReadPositiveOr(file, "granite.residual_scale", 1.0));
  ModelConfig config = common.Stacked();
  for (Layer& layer : config.layers) {
    for (Part& part : layer.parts) part.scale = residual;
  }
  return config;
}

}  // namespace

extern const Architecture kGranite = {
    .name = "granite", .read_config = ReadGranite, .rope_tensors = kRopeDivisorsTensor};

}  // namespace kvasir
