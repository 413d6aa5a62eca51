// Architecture: how to read the files of one family of models.
//
// To add one, write a file <name>.cc that defines a `const Architecture k<Name>`, and add a line to the
// table in architecture.cc. An architecture reads metadata and names tensors; the forward pass only
// reads the ModelConfig.
#ifndef KVASIR_MODEL_CONFIG_ARCHITECTURE_H_
#define KVASIR_MODEL_CONFIG_ARCHITECTURE_H_

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// A tensor that the forward pass reads. Matrices are [rows, cols], row-major, any WeightFormat with
// cols a multiple of its block; vectors have rows == 0 and are float32.
struct ExpectedTensor {
  std::string name;
  uint32_t rows = 0;  // Output features; 0 marks a vector.
  uint32_t cols = 0;  // Input features, or the vector's length.
};

struct Architecture {
  std::string_view name;  // general.architecture; also the prefix of its metadata keys.

  // Reads the metadata into a ModelConfig. vocab_size and tied_head are set by the caller from the
  // tensors; plausibility and tensors are checked by the caller too.
  // `context_tokens` is as in ReadModelConfig.
  StatusOr<ModelConfig> (*read_config)(const GgufFile& file, uint32_t context_tokens);

  // Every tensor that a model with this configuration needs.
  std::vector<ExpectedTensor> (*expected_tensors)(const ModelConfig& config);
};

extern const Architecture kLlama;
extern const Architecture kQwen2;
extern const Architecture kQwen3;
extern const Architecture kGemma2;
extern const Architecture kGemma3;
extern const Architecture kPhi3;

std::span<const Architecture* const> Architectures();
const Architecture* FindArchitecture(std::string_view name);  // nullptr when unknown.

// "blk.<layer>.<part>.weight", the naming of all GGUF files.
std::string LayerTensorName(uint32_t layer, std::string_view part);

// Rows [first, first + rows) of a matrix of the file.
struct TensorRows {
  std::string name;
  uint32_t first = 0;
  uint32_t rows = 0;
};
// Where the products of a layer find those matrices that may be parts of a fused one.
struct LayerProjections {
  TensorRows q, k, v, gate, up;
};
LayerProjections ProjectionsOf(const ModelConfig& config, uint32_t layer);

// "blk.<layer>.<part>.bias".
std::string LayerBiasName(uint32_t layer, std::string_view part);

// For architecture files: the keys and tensors that nearly all share. `architecture` prefixes keys.
// RoPE scaling is apart, in model/config/rope_scaling.h.
// `partial_rope`: whether this architecture may apply RoPE to only some dimensions of a head.
StatusOr<ModelConfig> ReadCommonConfig(const GgufFile& file, std::string_view architecture,
                                       bool partial_rope = false);
std::vector<ExpectedTensor> CommonTensors(const ModelConfig& config);
// The common tensors, plus "rope_freqs.weight" if there are divisors.
std::vector<ExpectedTensor> TensorsWithDivisors(const ModelConfig& config);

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

// A float key that must be positive and finite; `fallback` when absent.
StatusOr<double> ReadPositiveOr(const GgufFile& file, const std::string& key, double fallback);

// kUnimplemented, with the name of the first metadata key that asks for something that ModelConfig
// cannot describe (experts, ALiBi, ...): such a model would run and give wrong answers.
// `soft_caps`: whether the architecture reads the soft caps of scores and logits.
Status RefuseUnsupportedFeatures(const GgufFile& file, std::string_view architecture,
                                 bool soft_caps = false);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_ARCHITECTURE_H_
