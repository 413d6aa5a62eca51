// DeltaRule: the recurrent kind of part that stores values under keys in a matrix S for each head,
// and corrects what S already returns for a key.
//
//   q, k, v = silu(convolution(h Wqkv));  q, k = each head at length 1;  q /= sqrt(key_dim)
//   decay = e^(rate * softplus(h Wstep + bias));  strength = sigmoid(h Wstrength)
//   S = decay * S;  S += outer(k, strength * (v - k S))
//   result = (norm of each head(q S) * silu(h Wgate)) Wo
//
// layers/part.h says what the methods are for. Source: Yang et al. 2024, arXiv:2412.06464.
#ifndef KVASIR_MODEL_LAYERS_DELTA_RULE_H_
#define KVASIR_MODEL_LAYERS_DELTA_RULE_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

struct DeltaRule {
  static constexpr std::string_view kKind = "delta rule";
  enum Role : uint32_t {
    kQkv,
    kGate,
    kStep,
    kStrength,
    kStrengthAndStep,
    kConvolution,
    kStepBias,
    kRate,
    kHeadNorm,
    kOutput,
    kQkvAndGate,
    kStrengthsThenSteps
  };
  static constexpr TensorName kTensorNames[] = {
      {"attn_qkv.weight", /*is_sensitive=*/true},
      {"attn_gate.weight"},
      {"ssm_alpha.weight"},
      {"ssm_beta.weight"},
      {"ssm_ba.weight"},
      {"ssm_conv1d.weight"},
      {"ssm_dt.bias"},
      {"ssm_a"},
      {"ssm_norm.weight"},
      {"ssm_out.weight", /*is_sensitive=*/true},
      {"attn_qkv_gate.weight", /*is_sensitive=*/true},
      {"ssm_beta_alpha.weight"},
  };
  static constexpr float kLengthEps = 1e-6f;  // Added to the squared length of q and k.

  StateHeads heads;
  uint32_t taps = 0;
  // If true, neighbouring heads share their keys, and one matrix has the rows of Wstrength and then
  // of Wstep for each such group. If false, head i has the keys i % key_count.
  bool grouped = false;
  bool sigmoid_gate = false;  // In place of silu(h Wgate).
  bool fused = false;         // Wgate follows Wqkv in one matrix, and Wstep follows Wstrength.

  // So many rows of Wstrength and of Wstep take turns in kStrengthAndStep; 0 without that matrix.
  uint32_t strength_run() const {
    return fused ? heads.count : grouped ? heads.count / heads.key_count : 0;
  }

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  StateShape State() const { return {heads.channels(), taps, heads}; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_DELTA_RULE_H_
