// FeedForward: the kind of part that is a dense feed-forward network.
//
//   result = (activation(h Wgate) * (h Wup)) Wdown,  or activation(h Wup) Wdown if it has no gate
//
// layers/part.h says what the methods are for. Source: Shazeer 2020, arXiv:2002.05202.
#ifndef KVASIR_MODEL_LAYERS_FEED_FORWARD_H_
#define KVASIR_MODEL_LAYERS_FEED_FORWARD_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kernels/rows/row_ops.h"
#include "kv/layout.h"
#include "model/layers/statements.h"

namespace kvasir {

ModelSetting::Choice ActivationChoice(Activation activation);

struct FeedForward {
  static constexpr std::string_view kKind = "feed-forward";
  enum Role : uint32_t { kGate, kUp, kDown };
  static constexpr TensorName kTensorNames[] = {
      {"ffn_gate.weight"},
      {"ffn_up.weight"},
      {"ffn_down.weight", /*is_sensitive=*/true},
  };

  uint32_t width = 0;  // Outputs of Wgate, and of Wup.
  Activation activation = Activation::kSilu;
  bool fused_gate_up = false;  // Wgate and Wup are the halves of one matrix, in this order.

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_FEED_FORWARD_H_
