// KeyIndex: the kind of part that chooses the tokens which its layer's sparse attention sees.
//
// Tokens form groups of four by their index, also in images. With the RoPE of that attention:
//
//   key of a group = rope at its first token(norm(mean of its h Wk))
//   score = sum over the heads of max(rope(norm(h Wq)) . key, 0)
//
// A token sees the best complete groups and its own unfinished one. Among equal scores the earlier
// group wins. The keys lie in the attention's KV blocks, and the state holds the h Wk of an unfinished
// group. The part adds nothing to x. layers/part.h says what the methods are for.
#ifndef KVASIR_MODEL_LAYERS_KEY_INDEX_H_
#define KVASIR_MODEL_LAYERS_KEY_INDEX_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

struct KeyIndex {
  static constexpr std::string_view kKind = "key index";
  enum Role : uint32_t { kK, kQ, kKNorm, kQNorm };
  static constexpr TensorName kTensorNames[] = {{"indexer.k_proj.weight"},
                                                {"indexer.q_proj.weight"},
                                                {"indexer.k_norm.weight"},
                                                {"indexer.q_norm.weight"}};

  uint32_t head_count = 0;
  uint32_t dim = 0;  // As Attention::index_dim.

  uint32_t q_width() const { return head_count * dim; }

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  StateShape State() const { return {dim, kGroupTokens}; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_KEY_INDEX_H_
