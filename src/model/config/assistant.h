// Gemma 4's assistants: small models that guess a model's next tokens from its hidden state and its
// KV. They cannot run alone (model/draft/head_file.h).
#ifndef KVASIR_MODEL_CONFIG_ASSISTANT_H_
#define KVASIR_MODEL_CONFIG_ASSISTANT_H_

#include <string_view>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

inline constexpr std::string_view kAssistantArchitecture = "gemma4-assistant";

inline bool IsAssistant(const GgufFile& file) {
  return file.FindString("general.architecture") == kAssistantArchitecture;
}

// The assistant's layers. Their Attention::kv_layer are layers of `model`. kInvalidArgument if the
// model has no such KV. The tensors are not checked.
StatusOr<ModelConfig> ReadAssistantConfig(const GgufFile& file, const ModelConfig& model);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_ASSISTANT_H_
