// LayerEmbedding: the kind of part that gives a layer its own embedding of the token (Gemma 4 E2B).
//
//   e = (norm(x0 Wmodel / sqrt(d_model)) + table[token] * sqrt(width)) / sqrt(2)
//   result = (gelu(h Wgate) * e) Wout
//
// x0 is the residual stream before the first layer. The table and Wmodel belong to the whole model, and
// have `width` outputs for each layer in turn. layers/part.h says what the methods are for.
#ifndef KVASIR_MODEL_LAYERS_LAYER_EMBEDDING_H_
#define KVASIR_MODEL_LAYERS_LAYER_EMBEDDING_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/statements.h"

namespace kvasir {

struct LayerEmbedding {
  static constexpr std::string_view kKind = "layer embedding";
  enum Role : uint32_t { kGate, kOutput };
  static constexpr TensorName kTensorNames[] = {{"inp_gate.weight"}, {"proj.weight"}};
  static constexpr std::string_view kTableTensor = "per_layer_token_embd.weight";
  static constexpr std::string_view kProjectionTensor = "per_layer_model_proj.weight";
  static constexpr std::string_view kNormTensor = "per_layer_proj_norm.weight";

  uint32_t width = 0;  // The same in all layers.

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_LAYER_EMBEDDING_H_
