#include "model/layers/stream_mixer.h"

namespace kvasir {

Status StreamMixer::Check(uint32_t /*context_length*/) const {
  if (count < 2 || count > kMaxStreams) {
    return Unimplemented("{} residual streams are not within 2 to {}", count, kMaxStreams);
  }
  return CheckWidth("rank of the streams' gates", rank);
}

void StreamMixer::ListTensors(uint32_t d_model, TensorList& list) const {
  list.Vector(role(kNorm), count * d_model);
  // As a matrix, these few rows would be padded to a whole panel.
  if (has_weights() && !fused) list.WidenedVectors(role(kJoin), count, count * d_model);
  list.Fused(role(fused ? kDownAndJoin : kDown), {{role(kDown), down_rows()}}, count * d_model);
  list.Matrix(role(kUp), count * d_model, rank);
}

PartCost StreamMixer::Cost(uint32_t d_model) const {
  return {.matrix_macs = uint64_t{2 * rank + (has_weights() ? count : 0)} * count * d_model};
}

std::vector<ModelSetting> StreamMixer::Settings() const {
  return {{"stream_count", count}, {"stream_gate_rank", rank}};
}

std::vector<Phrase> StreamMixer::Describe() const {
  return {{"streams", fmt::format("{} with gates of rank {}", count, rank)}};
}

}  // namespace kvasir
