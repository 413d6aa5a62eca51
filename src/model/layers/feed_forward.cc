#include "model/layers/feed_forward.h"

namespace kvasir {

ModelSetting::Choice ActivationChoice(Activation activation) {
  constexpr std::string_view kNames[] = {"silu", "gelu_tanh", "clamped_silu", "squared_relu"};
  return {static_cast<int>(activation), kNames[static_cast<size_t>(activation)]};
}

Status FeedForward::Check(uint32_t /*context_length*/) const {
  return CheckWidth("feed-forward length", width);
}

void FeedForward::ListTensors(uint32_t d_model, TensorList& list) const {
  if (fused_gate_up) {
    list.Fused(kUp, {{kGate, width}, {kUp, width}}, d_model);
  } else {
    if (HasGate(activation)) list.Matrix(kGate, width, d_model);
    list.Matrix(kUp, width, d_model);
  }
  list.Matrix(kDown, d_model, width);
}

PartCost FeedForward::Cost(uint32_t d_model) const {
  return {.matrix_macs = uint64_t{HasGate(activation) ? 3u : 2u} * width * d_model};
}

std::vector<ModelSetting> FeedForward::Settings() const {
  std::vector<ModelSetting> settings = {{"d_ffn", width},
                                        {"activation", ActivationChoice(activation)},
                                        {"fused_gate_up", fused_gate_up}};
  if (!HasGate(activation)) settings.push_back({"without_gate", true});
  return settings;
}

std::vector<Phrase> FeedForward::Describe() const {
  std::vector<Phrase> phrases = {
      {"width", fmt::format("feed-forward {} ({})", width, ActivationChoice(activation).name)}};
  if (fused_gate_up) phrases.push_back({"fused matrices", "gate and up"});
  return phrases;
}

}  // namespace kvasir
