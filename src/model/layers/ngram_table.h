// NgramTable: the kind of part that adds an embedding of the last few tokens to every residual stream
// (stream_mixer.h).
//
//   hash of an n-gram = xor over i < n of multipliers[i] * (the token i places back)
//   e = for each n from 2 on, and each of its heads: table[first_row + hash % rows]
//   s = norm(the stream's share of e Wkey) . norm(stream) / sqrt(d_model)
//   g = sigmoid(sign(s) sqrt(|s|)) * e Wvalue;  stream += g + silu(convolution(norm(g)))
//
// The end token stands in for all tokens before it and before the text. The taps lie order() tokens
// apart. The state keeps each token's id behind the convolution's input, so that every copy of a state
// brings its n-grams along. layers/part.h says what the methods are for.
#ifndef KVASIR_MODEL_LAYERS_NGRAM_TABLE_H_
#define KVASIR_MODEL_LAYERS_NGRAM_TABLE_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

struct NgramTable {
  static constexpr std::string_view kKind = "n-gram table";
  enum Role : uint32_t { kTable, kKey, kValue, kKeyNorm, kStreamNorm, kInputNorm, kTaps };
  static constexpr TensorName kTensorNames[] = {
      {.name = "per_layer_token_embd.weight", .has_layer = false},
      {"ple_key.weight"},
      {"ple_value.weight"},
      {"ple_norm_key.weight"},
      {"ple_norm_query.weight"},
      {"ple_norm_conv.weight"},
      {"ple_conv1d.weight"},
  };
  static constexpr float kMinScore = 1e-6f;  // A smaller |s| counts as this, unless it is 0.

  struct Head {
    uint64_t first_row;
    uint64_t rows;
  };

  std::vector<uint64_t> multipliers;
  std::vector<Head> heads;  // Equally many for each n, in the order of n.
  uint32_t table_rows = 0;
  uint32_t head_dim = 0;  // Columns of the table.
  uint32_t channels = 0;  // The width of all streams together.
  uint32_t taps = 0;
  uint32_t end_token = 0;

  uint32_t order() const { return static_cast<uint32_t>(multipliers.size()); }  // The largest n.
  uint32_t width() const { return static_cast<uint32_t>(heads.size()) * head_dim; }

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  StateShape State() const { return {channels + kStateStep, (taps - 1) * order() + 1}; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_NGRAM_TABLE_H_
