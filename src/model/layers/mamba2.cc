#include "model/layers/mamba2.h"

namespace kvasir {

Status Mamba2::Check(uint32_t /*context_length*/) const {
  KV_RETURN_IF_ERROR(CheckHeads(heads));
  return CheckTaps(taps);
}

void Mamba2::ListTensors(uint32_t d_model, TensorList& list) const {
  list.Fused(kInput, {{kGate, heads.width()}, {kInput, heads.channels()}, {kStep, heads.count}},
             d_model);
  list.Vectors(kConvolution, heads.channels(), taps);
  if (convolution_bias) list.Vector(kConvolutionBias, heads.channels());
  list.Vector(kStepBias, heads.count);
  list.Vectors(kRate, heads.count, 1);
  list.Vectors(kSkip, heads.count, 1);
  list.Vectors(kGroupNorm, heads.key_count, group_width());
  list.Matrix(kOutput, d_model, heads.width());
}

PartCost Mamba2::Cost(uint32_t d_model) const {
  const uint64_t keeping =
      uint64_t{heads.channels() + heads.width() + heads.count} * d_model + State().macs();
  return {.matrix_macs = keeping + uint64_t{heads.width()} * d_model, .keeping_macs = keeping};
}

std::vector<ModelSetting> Mamba2::Settings() const {
  return {{"state_head_count", heads.count},    {"state_head_dim", heads.dim},
          {"state_key_count", heads.key_count}, {"state_key_dim", heads.key_dim},
          {"convolution_taps", taps},           {"convolution_bias", convolution_bias}};
}

std::vector<Phrase> Mamba2::Describe() const {
  return {{"recurrent", fmt::format("Mamba-2, {} heads of {} by {}, convolution over {} tokens",
                                    heads.count, heads.key_dim, heads.dim, taps)}};
}

}  // namespace kvasir
