// Experts: the kind of part in which a router sends each token to a few of many feed-forward
// networks (layers/feed_forward.h).
//
//   experts, weights = route(h Wrouter [+ bias])                  (kernels/rows/routing.h)
//   result = sum of weight * expert(h)  [+ [sigmoid(h . g) *] shared expert(h)]
//
// With `beside_dense` (Gemma 4), the shared expert is a dense network, and each branch has its own
// norms of the stream x:
//
//   experts, weights = route(norm(x) Wrouter / sqrt(d_model));  weights *= a scale for each expert
//   result = norm(sum of weight * expert(norm(x))) + norm(dense(h))
//
// The matrices of all experts lie one below the other in one tensor. layers/part.h says what the
// methods are for.
#ifndef KVASIR_MODEL_LAYERS_EXPERTS_H_
#define KVASIR_MODEL_LAYERS_EXPERTS_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kernels/rows/routing.h"
#include "kernels/rows/row_ops.h"
#include "kv/layout.h"
#include "model/layers/statements.h"

namespace kvasir {

struct Experts {
  static constexpr std::string_view kKind = "experts";
  enum Role : uint32_t {
    kRouter,
    kRouterBias,
    kChoiceBias,
    kSharedWeight,
    kGate,
    kUp,
    kGateUp,
    kDown,
    kGateBias,
    kUpBias,
    kDownBias,
    kSharedGate,
    kSharedUp,
    kSharedDown,
    kDenseGate,
    kDenseUp,
    kDenseDown,
    kRouterNorm,
    kRoutedNorm,
    kExpertScales,
    kDensePostNorm,
    kRoutedPostNorm,
    kGateUpScales,
  };
  static constexpr TensorName kTensorNames[] = {
      {"ffn_gate_inp.weight"},
      {"ffn_gate_inp.bias"},
      {"exp_probs_b.bias"},
      {"ffn_gate_inp_shexp.weight"},
      {"ffn_gate_exps.weight"},
      {"ffn_up_exps.weight"},
      {"ffn_gate_up_exps.weight"},
      {"ffn_down_exps.weight", /*is_sensitive=*/true},
      {"ffn_gate_exps.bias"},
      {"ffn_up_exps.bias"},
      {"ffn_down_exps.bias"},
      {"ffn_gate_shexp.weight"},
      {"ffn_up_shexp.weight"},
      {"ffn_down_shexp.weight", /*is_sensitive=*/true},
      {"ffn_gate.weight"},
      {"ffn_up.weight"},
      {"ffn_down.weight", /*is_sensitive=*/true},
      {"ffn_gate_inp.scale"},
      {"pre_ffw_norm_2.weight"},
      {"ffn_down_exps.scale"},
      {"post_ffw_norm_1.weight"},
      {"post_ffw_norm_2.weight"},
      {"ffn_gate_up_exps.scale"},
  };

  // Where one expert's matrix is: rows [first_row, first_row + rows) of the tensor of a role.
  struct Slice {
    Role role;
    uint32_t first_row;
    uint32_t rows;
  };
  struct Matrices {
    Slice gate;  // Only if the activation has a gate.
    Slice up;
    Slice down;
  };

  Routing routing = {};
  uint32_t width = 0;  // The width of each routed expert.
  Activation activation = Activation::kSilu;
  bool fused_gate_up = false;  // One tensor has the rows of gate, then of up, for each expert.
  bool choice_bias = false;
  bool biases = false;        // The router and all matrices of routed experts have one.
  uint32_t shared_width = 0;  // 0: no shared expert.
  bool shared_gate = false;   // The shared expert's weight is sigmoid(h . g) instead of 1.
  bool beside_dense = false;
  // Both or neither. With soft caps, SiLU becomes cap(gate) * sigmoid(gate) * cap(up).
  double gate_cap = 0.0;
  double up_cap = 0.0;
  // Each routed expert has a factor for these matrices, as weights that were NVFP4 do.
  bool gate_up_scales = false;
  bool down_scales = false;

  bool scales_results() const { return down_scales || beside_dense; }
  // The shared expert has the number after the routed ones.
  uint32_t shared_expert() const { return routing.count; }
  // The sum of the widths of the experts that compute one token.
  uint64_t active_width() const { return uint64_t{routing.used} * width + shared_width; }
  Matrices MatricesOf(uint32_t expert, uint32_t d_model) const;

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_EXPERTS_H_
