// Attention: the kind of part in which a token looks at the keys and values of those before it.
//
//   q, k, v = h Wq [+ bq], h Wk [+ bk], h Wv [+ bv];  [q, k, v = their norms];  rope(q), rope(k)
//   [q *= query_growth.At(position)]
//   result = (softmax([cap](scale * q . k), [sink]) v [* sigmoid(gate)]) Wo [+ bo]
//
// where [..] depends on a field. Several query heads share a KV head. A cap turns a score s into
// cap * tanh(s / cap). A sink is one more score of a head, without a value. layers/part.h says what
// the methods are for.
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
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

// A factor of the queries that grows in steps with the position, so that attention stays sharp in
// contexts beyond the one of the training: 1 + rate * ln(1 + floor(position / period)).
struct QueryGrowth {
  double rate = 0.0;  // 0: the factor is 1.
  uint32_t period = 1;
  bool smooth = false;  // Instead 1 + rate * ln(max(1, (position + 1) / period)).

  float At(uint32_t position) const;  // The same bits on every machine.

  friend bool operator==(const QueryGrowth&, const QueryGrowth&) = default;
};

// Latent attention keeps one compressed vector c for each token, from which all heads derive their
// keys and values. The matrices that would expand it are applied to queries and results instead:
//
//   c, r = h Wkv_down;  k = (norm(c), rope(r));  v = norm(c)
//   a, b = each head of [norm(h Wq_down)] Wq;  q = (a Wk_up[head], rope(b))
//   result = (each head of softmax(scale * q . k) v, times Wv_up[head]) Wo
//
// So there is one KV head, whose values are the first channels of its keys.
// Source: DeepSeek-V2, arXiv:2405.04434.
struct LatentShape {
  static constexpr float kNormEps = 1e-6f;  // For both norms, whatever the model's epsilon is.

  uint32_t kv_rank = 0;    // The width of c; 0: attention is not latent.
  uint32_t q_rank = 0;     // Outputs of Wq_down; 0: Wq reads h.
  uint32_t key_dim = 0;    // The width of a.
  uint32_t value_dim = 0;  // Outputs of Wv_up[head].
};

// Relative attention has no RoPE. It learns of positions from convolutions and a bias of the scores:
//
//   q = clip(h Wq * q_scale);  r = clip(h Wr * r_scale) [* query_growth];  sink = h Wsink
//   k = clip(blend(h Wk));  v = blend(h Wv);  score += r . profile[distance]
//   blend(u) = (u + convolution(u)) / sqrt(1 + the number of taps)
//
// clip shortens a head that is longer than a limit. With `token_taps`, the convolution of each head
// has a second set of taps, h Wtaps, which lists the newest token first.
struct RelativeShape {
  static constexpr float kClipEps = 1e-6f;  // Added to a length.

  uint32_t dim = 0;     // Channels of r in a head; 0: attention is not relative.
  uint32_t extent = 0;  // The distances below this have a profile.
  uint32_t taps = 0;
  double qk_limit = 0.0;
  double r_limit = 0.0;
  bool token_taps = false;
  bool own_inputs = false;  // For k and v, h comes from the DepthMixer before.
};

// Where the gate comes from: h Wgate, or Wq, which then has the gate of each head after its query.
// With kOneForEachHead, Wgate has one row for all channels of a head.
enum class AttentionGate : uint8_t { kNone, kOwnMatrix, kInQueries, kOneForEachHead };

struct Attention {
  static constexpr std::string_view kKind = "attention";
  enum Role : uint32_t {
    kQNorm,
    kKNorm,
    kQ,
    kK,
    kV,
    kQkv,
    kQBias,
    kKBias,
    kVBias,
    kOutput,
    kOutputBias,
    kGate,
    kSinks,
    kQDown,
    kQDownNorm,
    kQUp,
    kKvDown,
    kKvDownNorm,
    kKUp,
    kVUp,
    kR,
    kProfiles,
    kQScale,
    kRScale,
    kSinkMatrix,
    kKTaps,
    kVTaps,
    kKTapMatrix,
    kVTapMatrix,
  };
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
      {"attn_output.bias"},
      {"attn_gate.weight"},
      {"attn_sinks.weight"},
      {"attn_q_a.weight"},
      {"attn_q_a_norm.weight"},
      {"attn_q_b.weight"},
      {"attn_kv_a_mqa.weight", /*is_sensitive=*/true},
      {"attn_kv_a_norm.weight"},
      {"attn_k_b.weight"},
      {"attn_v_b.weight", /*is_sensitive=*/true},
      {"attn_rel.weight"},
      {"attn_rel_bias.weight"},
      {"attn_q_clip.weight"},
      {"attn_rel_clip.weight"},
      {"attn_sink_proj.weight"},
      {"attn_k_conv.weight"},
      {"attn_v_conv.weight"},
      {"attn_k_conv_proj.weight"},
      {"attn_v_conv_proj.weight"},
  };

  uint32_t head_count = 0;  // A multiple of kv_head_count.
  uint32_t kv_head_count = 0;
  uint32_t head_dim = 0;  // Channels of q and k; a multiple of 16, at most kMaxHeadDim.
  uint32_t window = 0;    // Position p sees (p - window, p]; 0 means all before it.
  RopeConfig rope;
  QueryGrowth query_growth;
  // The number of complete groups that the layer's KeyIndex chooses; 0: attention is dense.
  uint32_t chosen_groups = 0;  // The same in all layers.
  uint32_t index_dim = 0;      // Channels of the index keys in its blocks.
  double scale = 0.0;          // Multiplies q . k.
  double cap = 0.0;            // 0: none.
  bool qk_norm = false;
  bool qkv_bias = false;
  bool fused_qkv = false;             // Wq, Wk and Wv are the rows of one matrix, in this order.
  bool qk_norm_across_heads = false;  // With qk_norm: one norm of all heads, not one of each.
  bool v_norm = false;                // Each head of v is normalized, without weights.
  bool v_from_k = false;              // Wv is Wk.
  bool output_bias = false;
  bool sinks = false;
  AttentionGate gate = AttentionGate::kNone;
  // If set, this layer has only queries, and reads the KV of that one. It is the last layer that keeps
  // KV of this shape.
  std::optional<uint32_t> kv_layer;
  LatentShape latent;      // Excludes the options from qk_norm on.
  RelativeShape relative;  // Also excludes them, except v_norm and a separate gate matrix.

  bool is_relative() const { return relative.dim != 0; }
  bool is_latent() const { return latent.kv_rank != 0; }
  uint32_t value_dim() const { return is_latent() ? latent.kv_rank : head_dim; }
  uint32_t rope_begin() const { return latent.kv_rank; }  // The first channel that turns.
  uint32_t q_width() const { return head_count * head_dim; }
  uint32_t kv_width() const { return kv_head_count * head_dim; }
  uint32_t attended_width() const { return head_count * value_dim(); }
  uint32_t group() const { return head_count / kv_head_count; }  // Query heads per KV head.
  KeptKv kv_shape() const;                                       // The KV that it reads.

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const;
  std::optional<StateShape> State() const;
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_ATTENTION_H_
