// For tests of how a model's configuration is read: tiny models with changed metadata.
#ifndef KVASIR_MODEL_CONFIG_CONFIG_FOR_TEST_H_
#define KVASIR_MODEL_CONFIG_CONFIG_FOR_TEST_H_

#include <functional>
#include <string>
#include <variant>

#include "gguf/tiny_model_for_test.h"
#include "model/config/model_config.h"
#include "model/config/model_settings.h"

namespace kvasir {

using Change = std::function<void(GgufWriter&)>;

// A tiny model of any architecture; `change` adds to its metadata and tensors first.
inline std::string Model(const std::string& arch, const TinyShape& shape, const Change& change) {
  GgufWriter writer;
  change(writer);
  WriteTinyConfig(writer, shape, arch);
  WriteTinyTokenizer(writer, shape);
  WriteTinyTensors(writer, shape, arch);
  return writer.Finish();
}

inline StatusOr<ModelConfig> Read(const std::string& bytes, uint32_t context_tokens = 0) {
  KV_ASSIGN_OR_RETURN(const GgufFile file, GgufFile::Parse(BytesOf(bytes)));
  return ReadModelConfig(file, context_tokens);
}

inline const Attention& AttentionOf(const ModelConfig& config, size_t layer = 0) {
  return std::get<Attention>(config.layers.at(layer).parts.at(0).operation);
}

inline const FeedForward& FeedForwardOf(const ModelConfig& config, size_t layer = 0) {
  return std::get<FeedForward>(config.layers.at(layer).parts.at(1).operation);
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_CONFIG_FOR_TEST_H_
