// Judges a decoder's GGUF keys for RoPE and attention that nothing has read. Such a model would load
// and answer, but wrongly. Thread: pure functions.
#ifndef KVASIR_HUB_ATTENTION_KEYS_H_
#define KVASIR_HUB_ATTENTION_KEYS_H_

#include <string_view>

#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// Whether its name says that the key concerns RoPE or attention.
bool IsAttentionKey(std::string_view key);

// Whether every layer of `config`, which is that of `file`, does what the entry says anyway.
bool HoldsAnyway(const GgufFile& file, const ModelConfig& config, const GgufEntry& entry);

}  // namespace kvasir

#endif  // KVASIR_HUB_ATTENTION_KEYS_H_
