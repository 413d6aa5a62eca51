// The settings of a whole model, gathered from its parts, and the text that they make in the names
// of KV blocks.
#ifndef KVASIR_MODEL_CONFIG_MODEL_SETTINGS_H_
#define KVASIR_MODEL_CONFIG_MODEL_SETTINGS_H_

#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "model/config/model_config.h"

namespace kvasir {

// The settings of the model itself, then those of all its parts in order.
std::vector<ModelSetting> AllSettings(const ModelConfig& config);

// The first setting of this name, or null.
const ModelSetting* FindSetting(std::span<const ModelSetting> settings, std::string_view name);

// The settings in which the layers of a uniform model may differ.
inline constexpr std::string_view kLayerSettings[] = {"window", "rope_base", "rope_factor"};

// Whether every layer is attention and then a feed-forward network, the layers differ only in
// kLayerSettings, and the short form of CanonicalText has a place for every setting.
bool IsUniform(const ModelConfig& config);

// All settings as one line of text that is the same on every machine. It is in the root of the
// names of KV blocks, beside the model digest, so a model's text must never change. Uniform models
// have a short form with fixed fields; the others list each part with its settings.
std::string CanonicalText(const ModelConfig& config);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_MODEL_SETTINGS_H_
