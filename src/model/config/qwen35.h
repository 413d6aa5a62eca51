// The layers of Qwen3.5, on which Qwen4 builds.
#ifndef KVASIR_MODEL_CONFIG_QWEN35_H_
#define KVASIR_MODEL_CONFIG_QWEN35_H_

#include <string_view>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// `grouped` is as in DeltaRule. `known_key` is one more for RefuseUnsupportedFeatures.
StatusOr<ModelConfig> ReadDeltaQwen(const GgufFile& file, std::string_view name, bool has_experts,
                                    bool grouped, std::string_view known_key = "");

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_QWEN35_H_
