// StreamMixer: the kind of part that makes x from several residual streams (hyper-connections).
//
// Each stream begins as the embedding. With n the streams side by side, each normalized by itself:
//
//   x = mean over the streams of sigmoid(silu(n Wdown / count) Wup) * n
//   weights = 2 sigmoid(n Wjoin / count)
//
// A mixer takes the place of a norm. The result of the part that reads its x is not added to x, but
// to each stream, times that stream's weight. layers/part.h says what the methods are for.
// Source: Zhu et al. 2024, arXiv:2409.19606.
#ifndef KVASIR_MODEL_LAYERS_STREAM_MIXER_H_
#define KVASIR_MODEL_LAYERS_STREAM_MIXER_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/statements.h"

namespace kvasir {

struct StreamMixer {
  static constexpr std::string_view kKind = "stream mixer";
  static constexpr uint32_t kMaxStreams = 8;
  // What reads x. The tensors are named after it.
  enum class Reader : uint32_t { kAttention, kNetwork, kHead };
  enum Tensor : uint32_t { kNorm, kDown, kUp, kJoin, kDownAndJoin, kTensorCount };
  static constexpr TensorName kTensorNames[] = {
      {"hc_attn_norm.weight"},
      {"hc_attn_down.weight"},
      {"hc_attn_up.weight"},
      {"hc_attn_inject.weight"},
      {"hc_attn_down_inject.weight"},
      {"hc_ffn_norm.weight"},
      {"hc_ffn_down.weight"},
      {"hc_ffn_up.weight"},
      {"hc_ffn_inject.weight"},
      {"hc_ffn_down_inject.weight"},
      {.name = "output_hc_norm.weight", .has_layer = false},
      {.name = "output_hc_down.weight", .has_layer = false},
      {.name = "output_hc_up.weight", .has_layer = false},
  };

  uint32_t count = 0;  // Streams; the same in all mixers.
  uint32_t rank = 0;   // Outputs of Wdown.
  Reader reader = Reader::kAttention;
  bool fused = false;  // The matrix of kDown ends with the rows of Wjoin.

  uint32_t role(Tensor tensor) const {
    return static_cast<uint32_t>(reader) * kTensorCount + tensor;
  }
  uint32_t down_rows() const { return fused ? rank + count : rank; }
  bool has_weights() const { return reader != Reader::kHead; }

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_STREAM_MIXER_H_
