// Reads the keys about routed experts. For the files of architectures.
#ifndef KVASIR_MODEL_CONFIG_EXPERT_KEYS_H_
#define KVASIR_MODEL_CONFIG_EXPERT_KEYS_H_

#include <string_view>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"
#include "model/layers/experts.h"

namespace kvasir {

// Reads the keys `<architecture>.expert_*`. Where a key is absent, the value in `experts` stays.
// Without a key for their width, experts have feed_forward_length. The choice bias, the shared
// expert's gate and fused matrices are turned on if some layer has their tensors. Experts::Check
// judges whether the values fit together.
StatusOr<Experts> ReadExperts(const GgufFile& file, std::string_view architecture,
                              Experts experts = {});

// Puts `experts` in the place of each FeedForward, except in the first leading_dense_block_count
// layers. The parts keep their norms and scales.
Status UseExperts(const GgufFile& file, const Experts& experts, ModelConfig& config);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_EXPERT_KEYS_H_
