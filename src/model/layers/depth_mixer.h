// DepthMixer: the kind of part that makes x from the sums of groups of layers (attention residuals).
//
// The result r of the part before does not join x, but the sum of its own group:
//
//   sum += (r + convolution(r)) / sqrt(taps + 1);  the first sum is norm(embedding)
//   mixture(sums, query) = softmax(query . n / sqrt(d_model)) n,  with n the normalized sums
//
// Each input of the next part is such a mixture h. In the later passes of a loop, a gate lets in a
// message m, which is a mixture of the sums of the pass before:
//
//   g = (norm(h), norm(m)) Wdown;  h = (1 - tanh(g Wforget)) * h + tanh(g Wgain) * m
//
// Its tensors come from several layers, so it has their whole names. layers/part.h says what the
// methods are for.
#ifndef KVASIR_MODEL_LAYERS_DEPTH_MIXER_H_
#define KVASIR_MODEL_LAYERS_DEPTH_MIXER_H_

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

struct DepthMixer {
  static constexpr std::string_view kKind = "depth mixer";
  static constexpr std::array<TensorName, 0> kTensorNames = {};
  static constexpr uint32_t kMaxSums = 64;
  static constexpr uint32_t kMaxInputs = 3;
  static constexpr float kSumEps = 1e-6f;  // For n, whatever the model's epsilon is.
  enum Tensor : uint32_t { kQuery, kMessageQuery, kDown, kGain, kForget, kNorm, kTensorCount };
  static constexpr uint32_t kIntakeRole = kMaxInputs * kTensorCount;

  // One of the vectors of a tensor.
  struct Query {
    std::string tensor = {};
    uint32_t count = 1;
    uint32_t index = 0;
  };
  struct Input {
    Query query = {};
    Query message_query = {};
    std::string gate = {};  // The beginning of its matrices' names.
    std::string norm = {};  // Empty for the first input, which the next part normalizes.
  };

  std::string intake;  // The convolution's taps, or the norm of the embedding.
  uint32_t taps = 0;   // 0 in the first mixer, whose inputs are all the first sum itself.
  uint32_t sum = 0;    // The number of the sum that it adds to.
  bool begins_sum = false;
  std::vector<uint32_t> sources;   // The sums that it mixes,
  std::vector<uint32_t> messages;  // and those of the pass before; empty: no gates.
  uint32_t width = 0;              // d_model
  uint32_t rank = 0;               // Outputs of Wdown.
  std::vector<Input> inputs;       // x, and perhaps the inputs of keys and of values.

  static uint32_t role(uint32_t input, Tensor tensor) { return input * kTensorCount + tensor; }
  uint32_t input_count() const { return static_cast<uint32_t>(inputs.size()); }
  uint32_t sum_count() const { return sum + 1; }
  bool is_first() const { return taps == 0; }

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  std::optional<StateShape> State() const;
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_DEPTH_MIXER_H_
