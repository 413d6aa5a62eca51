// Reads the keys about recurrent layers. For the files of architectures.
#ifndef KVASIR_MODEL_CONFIG_RECURRENT_KEYS_H_
#define KVASIR_MODEL_CONFIG_RECURRENT_KEYS_H_

#include <string_view>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// These read the keys `<architecture>.ssm.*`. The parts' Check judges whether the values fit together.
StatusOr<DeltaRule> ReadDeltaRule(const GgufFile& file, std::string_view architecture);
StatusOr<Mamba2> ReadMamba2(const GgufFile& file, std::string_view architecture);

// Puts `recurrent` in the place of each Attention without KV heads, which is how files mark
// recurrent layers. The parts keep their norms and scales.
void UseWhereNoKvHeads(const Operation& recurrent, ModelConfig& config);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_RECURRENT_KEYS_H_
