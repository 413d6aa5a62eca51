// Mamba2: the recurrent kind of part that adds values under keys to a decaying matrix S for each
// head. The paper calls the values x, the keys B, the queries C and the skip D.
//
//   gate, u, step = h Win;  v, k, q = silu(convolution(u) [+ bias])
//   step = softplus(step + bias);  S = e^(rate * step) * S + outer(k, step * v)
//   result = (norm of each group((q S + skip * v) * silu(gate))) Wo
//
// A group consists of the neighbouring heads that share their keys and queries. layers/part.h says
// what the methods are for. Source: Dao and Gu 2024, arXiv:2405.21060.
#ifndef KVASIR_MODEL_LAYERS_MAMBA2_H_
#define KVASIR_MODEL_LAYERS_MAMBA2_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

struct Mamba2 {
  static constexpr std::string_view kKind = "Mamba-2";
  enum Role : uint32_t {
    kInput,
    kConvolution,
    kConvolutionBias,
    kStepBias,
    kRate,
    kSkip,
    kGroupNorm,
    kOutput,
    kGate,  // These two and kInput are the rows of one matrix.
    kStep
  };
  static constexpr TensorName kTensorNames[] = {
      {"ssm_in.weight"},   {"ssm_conv1d.weight"},
      {"ssm_conv1d.bias"}, {"ssm_dt.bias"},
      {"ssm_a"},           {"ssm_d"},
      {"ssm_norm.weight"}, {"ssm_out.weight", /*is_sensitive=*/true},
  };

  StateHeads heads;
  uint32_t taps = 0;
  bool convolution_bias = true;

  uint32_t group_width() const { return heads.width() / heads.key_count; }

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  StateShape State() const { return {heads.channels(), taps, heads}; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_MAMBA2_H_
