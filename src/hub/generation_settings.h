// What a folder's generation_config.json says about choosing tokens, as the keys that
// engine/sampling/recommended_sampling.h reads. Thread: pure functions.
#ifndef KVASIR_HUB_GENERATION_SETTINGS_H_
#define KVASIR_HUB_GENERATION_SETTINGS_H_

#include <set>
#include <string>

#include "gguf/metadata.h"
#include "hub/config.h"

namespace kvasir {

// An error is left in `generation`.
void WriteSampling(const HubConfig& generation, GgufMetadata& keys);

// The settings that would change answers, but for which WriteSampling writes no key.
std::set<std::string> IgnoredGenerationSettings(const HubConfig& generation);

}  // namespace kvasir

#endif  // KVASIR_HUB_GENERATION_SETTINGS_H_
