// Architecture: how to read the files of one family of models.
//
// To add one, write a file <name>.cc that defines an `extern const Architecture k<Name>`, and list it
// in architecture.cc. An architecture turns metadata into layers; the forward pass only reads the
// ModelConfig.
#ifndef KVASIR_MODEL_CONFIG_ARCHITECTURE_H_
#define KVASIR_MODEL_CONFIG_ARCHITECTURE_H_

#include <cstdint>
#include <initializer_list>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

struct Architecture {
  std::string_view name;  // general.architecture; also the prefix of its metadata keys.

  // Reads the metadata into a ModelConfig. vocab_size and tied_head are set by the caller from the
  // tensors; plausibility and tensors are checked by the caller too.
  // `context_tokens` is as in ReadModelConfig.
  StatusOr<ModelConfig> (*read_config)(const GgufFile& file, uint32_t context_tokens);

  // The tensors of RoPE divisors that read_config applies. A file with others is refused.
  std::span<const std::string_view> rope_tensors = {};

  // Refuses unknown keys and unknown tensors outside the layers, which are otherwise only reported.
  bool refuses_unknown = false;
};

std::span<const Architecture* const> Architectures();
const Architecture* FindArchitecture(std::string_view name);  // nullptr when unknown.

// For architecture files: the usual transformer, as the keys that nearly all files share describe it.
// An architecture changes what is different in all its layers, stacks them, and then changes single
// layers. RoPE scaling is apart, in model/config/rope_scaling.h.
struct CommonConfig {
  // A file may give one of each of these for every layer.
  struct Sizes {
    uint32_t head_count;
    uint32_t kv_head_count;
    uint32_t d_ffn;
  };

  ModelConfig model;    // Without layers.
  Attention attention;  // With the sizes of layer 0.
  FeedForward feed_forward;
  bool post_norms = false;
  std::vector<Sizes> sizes;  // [layers]

  // The model with all its layers: attention, then a feed-forward network.
  ModelConfig Stacked() const;
};

// `architecture` prefixes keys. `partial_rope`: whether this architecture may apply RoPE to only some
// dimensions of a head.
StatusOr<CommonConfig> ReadCommonConfig(const GgufFile& file, std::string_view architecture,
                                        bool partial_rope = false, bool hybrid = false);
// The same for models with recurrent layers. A layer without attention has no KV heads, and one
// without a dense feed-forward network has a d_ffn of 0; the architecture replaces such parts.
inline StatusOr<CommonConfig> ReadHybridConfig(const GgufFile& file,
                                               std::string_view architecture) {
  return ReadCommonConfig(file, architecture, /*partial_rope=*/true, /*hybrid=*/true);
}
bool SomeLayerHas(const GgufFile& file, const TensorName& role);
// Whether the file has biases of q, k and v. Its first layer decides.
bool HasQkvBias(const GgufFile& file);

// The value of `<architecture>.attention.sliding_window`; 0 when it is absent or not below the
// context, so that nothing is hidden.
StatusOr<uint32_t> ReadWindow(const GgufFile& file, const ModelConfig& config);
// Fails unless ReadWindow returns 0.
Status RefuseWindow(const GgufFile& file, const ModelConfig& config);
// The same for layers that alternate between a window and full attention, but returns the file's
// window even if the context is shorter. If the key is absent, returns `fallback`, or an error if
// that is 0.
StatusOr<uint32_t> ReadLayerWindow(const GgufFile& file, const ModelConfig& config,
                                   uint32_t fallback);
// Which layers have a sliding window. Reads `attention.sliding_window_pattern` as a number (the
// period, its last layer sees everything) or as one bool a layer (true: a window); `fallback` is
// the period when absent.
StatusOr<std::vector<bool>> ReadWindowPattern(const GgufFile& file, const ModelConfig& config,
                                              uint32_t fallback);

// An integer key that must be within 1 to `limit`.
StatusOr<uint32_t> ReadSize(const GgufFile& file, const std::string& key, uint64_t limit);
StatusOr<uint32_t> ReadSizeOr(const GgufFile& file, const std::string& key, uint64_t limit,
                              uint32_t fallback);
// The same for a key whose absence or 0 means "none".
StatusOr<uint32_t> ReadSizeOrZero(const GgufFile& file, const std::string& key, uint64_t limit);
// A float key that must be positive and finite; `fallback` when absent.
StatusOr<double> ReadPositiveOr(const GgufFile& file, const std::string& key, double fallback);

// kUnimplemented, with the name of the first metadata key that asks for something that ModelConfig
// cannot describe (experts, ALiBi, ...): such a model would run and give wrong answers.
// `known`: the keys, without the prefix, that this architecture reads or may ignore.
Status RefuseUnsupportedFeatures(const GgufFile& file, std::string_view architecture,
                                 std::initializer_list<std::string_view> known = {});

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_ARCHITECTURE_H_
