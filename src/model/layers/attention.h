// Attention: the kind of part in which a token looks at the keys and values of those before it.
//
//   q, k, v = h Wq [+ bq], h Wk [+ bk], h Wv [+ bv];  [q, k = norm of each head];  rope(q), rope(k)
//   [q *= query_growth.At(position)]
//   result = softmax([cap](scale * q . k)) v Wo
//
// where [..] depends on a field. Several query heads share a KV head. A cap turns a score s into
// cap * tanh(s / cap). layers/part.h says what the methods are for.
// Source: Vaswani et al. 2017, arXiv:1706.03762; Ainslie et al. 2023, arXiv:2305.13245.
#ifndef KVASIR_MODEL_LAYERS_ATTENTION_H_
#define KVASIR_MODEL_LAYERS_ATTENTION_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/rope.h"
#include "model/layers/statements.h"

namespace kvasir {

// A factor of the queries that grows in steps with the position, so that attention stays sharp in
// contexts beyond the one of the training: 1 + rate * ln(1 + floor(position / period)).
struct QueryGrowth {
  double rate = 0.0;  // 0: the factor is 1.
  uint32_t period = 1;

  float At(uint32_t position) const;  // The same bits on every machine.

  friend bool operator==(const QueryGrowth&, const QueryGrowth&) = default;
};

struct Attention {
  static constexpr std::string_view kKind = "attention";
  enum Role : uint32_t { kQNorm, kKNorm, kQ, kK, kV, kQkv, kQBias, kKBias, kVBias, kOutput };
  static constexpr TensorName kTensorNames[] = {
      {"attn_q_norm.weight"},
      {"attn_k_norm.weight"},
      {"attn_q.weight"},
      {"attn_k.weight"},
      {"attn_v.weight", /*is_sensitive=*/true},
      {"attn_qkv.weight", /*is_sensitive=*/true},
      {"attn_q.bias"},
      {"attn_k.bias"},
      {"attn_v.bias"},
      {"attn_output.weight"},
  };

  uint32_t head_count = 0;  // A multiple of kv_head_count.
  uint32_t kv_head_count = 0;
  uint32_t head_dim = 0;  // The same for q, k and v; a multiple of 16, at most 256.
  uint32_t window = 0;    // Position p sees (p - window, p]; 0 means all before it.
  RopeConfig rope;
  QueryGrowth query_growth;
  double scale = 0.0;  // Multiplies q . k.
  double cap = 0.0;    // 0: none.
  bool qk_norm = false;
  bool qkv_bias = false;
  bool fused_qkv = false;  // Wq, Wk and Wv are the rows of one matrix, in this order.

  uint32_t q_width() const { return head_count * head_dim; }
  uint32_t kv_width() const { return kv_head_count * head_dim; }
  uint32_t group() const { return head_count / kv_head_count; }  // Query heads per KV head.

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const;
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_ATTENTION_H_
