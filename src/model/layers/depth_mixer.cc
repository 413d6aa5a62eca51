#include "model/layers/depth_mixer.h"

namespace kvasir {

Status DepthMixer::Check(uint32_t /*context_length*/) const {
  if (sum >= kMaxSums)
    return Unimplemented("more than {} groups of layers are not supported", kMaxSums - 1);
  if (!is_first()) KV_RETURN_IF_ERROR(CheckTaps(taps));
  return CheckWidth("rank of the loop's gates", rank);
}

void DepthMixer::ListTensors(uint32_t d_model, TensorList& list) const {
  list.NamedVectors(intake, kIntakeRole, is_first() ? 1 : d_model, is_first() ? d_model : taps);
  for (uint32_t i = 0; i < input_count(); ++i) {
    const auto& [query, message_query, gate, norm] = inputs[i];
    if (!is_first()) list.NamedVectors(query.tensor, role(i, kQuery), query.count, d_model);
    if (!norm.empty()) list.NamedVectors(norm, role(i, kNorm), 1, d_model);
    if (messages.empty()) continue;
    list.NamedVectors(message_query.tensor, role(i, kMessageQuery), message_query.count, d_model);
    list.NamedMatrix(gate + "down.weight", role(i, kDown), rank, 2 * d_model);
    list.NamedMatrix(gate + "gain.weight", role(i, kGain), d_model, rank);
    list.NamedMatrix(gate + "forget.weight", role(i, kForget), d_model, rank);
  }
}

std::optional<StateShape> DepthMixer::State() const {
  if (is_first()) return std::nullopt;
  return StateShape{width, taps};
}

PartCost DepthMixer::Cost(uint32_t d_model) const {
  const uint64_t rows = 2 * (sources.size() + messages.size()) + (messages.empty() ? 0 : 4 * rank);
  return {.matrix_macs = (rows * inputs.size() + taps) * d_model,
          .keeping_macs = uint64_t{taps} * d_model};
}

std::vector<ModelSetting> DepthMixer::Settings() const {
  return {{"result_taps", taps},
          {"sum", sum},
          {"mixed_sums", std::vector<float>(sources.begin(), sources.end())},
          {"message_sums", std::vector<float>(messages.begin(), messages.end())},
          {"mixture_count", input_count()}};
}

std::vector<Phrase> DepthMixer::Describe() const {
  if (messages.empty()) return {{"streams", "mixtures of earlier layers"}};
  return {{"streams", fmt::format("repeated layers with gates of rank {}", rank)}};
}

}  // namespace kvasir
