// Which models can be cut into stages: ranges of layers that run in different processes.
//
// Only the residual streams pass from one stage to the next. A part (sublayer) that needs anything
// else from an earlier layer, such as its KV, would give wrong answers silently. So the kinds of
// parts that are allowed are listed, and others are refused.
#ifndef KVASIR_STAGES_SUPPORT_H_
#define KVASIR_STAGES_SUPPORT_H_

#include <cstdint>
#include <string>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// Works as ReadModelConfig, so a `context_tokens` of 0 means the file's own context length. Fails
// with kUnimplemented, and gives the reason, if the model cannot be cut.
StatusOr<ModelConfig> ReadStagedConfig(const GgufFile& file, uint32_t context_tokens = 0);

// How many of the first layers must stay on the server: at least one, and all through the last
// layer with an n-gram table (model/layers/ngram_table.h). Such a table needs the token ids, which
// stages do not get.
uint32_t MinServerLayersOf(const ModelConfig& config);

// A hash of the model's outline: its settings, and the names, types and shapes of its tensors. It
// tells most other models apart before any weights are read.
std::string OutlineHashOf(const GgufFile& file, const ModelConfig& config);

}  // namespace kvasir

#endif  // KVASIR_STAGES_SUPPORT_H_
