#include "model/layers/feed_forward.h"

namespace kvasir {
namespace {

ModelSetting::Choice ChoiceOf(Activation activation) {
  return {static_cast<int>(activation), activation == Activation::kSilu ? "silu" : "gelu_tanh"};
}

}  // namespace

Status FeedForward::Check(uint32_t /*context_length*/) const {
  return CheckWidth("feed-forward length", width);
}

void FeedForward::ListTensors(uint32_t d_model, TensorList& list) const {
  if (fused_gate_up) {
    list.Fused(kUp, {{kGate, width}, {kUp, width}}, d_model);
  } else {
    list.Matrix(kGate, width, d_model);
    list.Matrix(kUp, width, d_model);
  }
  list.Matrix(kDown, d_model, width);
}

PartCost FeedForward::Cost(uint32_t d_model) const {
  return {.matrix_macs = uint64_t{3} * width * d_model};
}

std::vector<ModelSetting> FeedForward::Settings() const {
  return {{"d_ffn", width}, {"activation", ChoiceOf(activation)}, {"fused_gate_up", fused_gate_up}};
}

std::vector<Phrase> FeedForward::Describe() const {
  std::vector<Phrase> phrases = {
      {"width", fmt::format("feed-forward {} ({})", width, ChoiceOf(activation).name)}};
  if (fused_gate_up) phrases.push_back({"fused matrices", "gate and up"});
  return phrases;
}

}  // namespace kvasir
