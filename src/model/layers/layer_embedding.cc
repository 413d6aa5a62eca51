#include "model/layers/layer_embedding.h"

namespace kvasir {

Status LayerEmbedding::Check(uint32_t /*context_length*/) const {
  return CheckWidth("embedding length of a layer", width);
}

void LayerEmbedding::ListTensors(uint32_t d_model, TensorList& list) const {
  list.Matrix(kGate, width, d_model);
  list.Matrix(kOutput, d_model, width);
}

PartCost LayerEmbedding::Cost(uint32_t d_model) const {
  return {.matrix_macs = uint64_t{3} * width * d_model};  // With the layer's rows of Wmodel.
}

std::vector<ModelSetting> LayerEmbedding::Settings() const {
  return {{"layer_embedding_width", width}};
}

std::vector<Phrase> LayerEmbedding::Describe() const {
  return {{"width", fmt::format("embeddings by layer {}", width)}};
}

}  // namespace kvasir
