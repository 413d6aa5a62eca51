// Which models can be cut into stages.
//
// Only the residual streams cross a cut. A part that needs anything else from an earlier layer would give
// wrong answers silently. So the kinds of parts that are allowed are listed, and others are refused.
#ifndef KVASIR_STAGES_SUPPORT_H_
#define KVASIR_STAGES_SUPPORT_H_

#include <cstdint>
#include <string>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// ReadModelConfig, but kUnimplemented with the family and the reason if the model cannot be cut.
StatusOr<ModelConfig> ReadStagedConfig(const GgufFile& file, uint32_t context_tokens = 0);

// The server keeps at least so many layers, because an n-gram table needs the tokens.
uint32_t MinServerLayersOf(const ModelConfig& config);

// A hash of the settings, and of the tensors' types and shapes. It tells most other models apart
// before any weights are read.
std::string OutlineHashOf(const GgufFile& file, const ModelConfig& config);

}  // namespace kvasir

#endif  // KVASIR_STAGES_SUPPORT_H_
