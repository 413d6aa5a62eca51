#include "model/layers/delta_rule.h"

namespace kvasir {

Status DeltaRule::Check(uint32_t /*context_length*/) const {
  KV_RETURN_IF_ERROR(CheckHeads(heads));
  return CheckTaps(taps);
}

void DeltaRule::ListTensors(uint32_t d_model, TensorList& list) const {
  if (fused) {
    list.Fused(kQkvAndGate, {{kQkv, heads.channels()}, {kGate, heads.width()}}, d_model);
  } else {
    list.Matrix(kQkv, heads.channels(), d_model);
    list.Matrix(kGate, heads.width(), d_model);
  }
  if (strength_run() != 0) {
    list.Fused(fused ? kStrengthsThenSteps : kStrengthAndStep,
               {{kStrengthAndStep, 2 * heads.count}}, d_model);
  } else {
    list.Matrix(kStrength, heads.count, d_model);
    list.Matrix(kStep, heads.count, d_model);
  }
  list.Vectors(kConvolution, heads.channels(), taps);
  list.Vector(kStepBias, heads.count);
  list.Vector(kRate, heads.count);
  list.Vector(kHeadNorm, heads.dim);
  list.Matrix(kOutput, d_model, heads.width());
}

PartCost DeltaRule::Cost(uint32_t d_model) const {
  const uint64_t keeping =
      uint64_t{heads.channels() + heads.width() + 2 * heads.count} * d_model + State().macs();
  return {.matrix_macs = keeping + uint64_t{heads.width()} * d_model, .keeping_macs = keeping};
}

std::vector<ModelSetting> DeltaRule::Settings() const {
  std::vector<ModelSetting> settings = {
      {"state_head_count", heads.count},    {"state_head_dim", heads.dim},
      {"state_key_count", heads.key_count}, {"state_key_dim", heads.key_dim},
      {"convolution_taps", taps},           {"grouped_heads", grouped}};
  if (sigmoid_gate) settings.push_back({"sigmoid_gate", true});
  return settings;
}

std::vector<Phrase> DeltaRule::Describe() const {
  return {{"recurrent", fmt::format("delta rule, {} heads of {} by {}, convolution over {} tokens",
                                    heads.count, heads.key_dim, heads.dim, taps)}};
}

}  // namespace kvasir
