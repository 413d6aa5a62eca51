#include "model/config/ollama_keys.h"

#include <utility>

namespace kvasir {
namespace {

// The end of the usual key, and of Ollama's.
constexpr std::pair<std::string_view, std::string_view> kOllamaKeys[] = {
    {"gemma3.rope.freq_base", "gemma3.rope.global.freq_base"},
    {"gemma3.rope.freq_base_swa", "gemma3.rope.local.freq_base"},
    {".rope.scaling.yarn_beta_fast", ".rope.scaling.beta_fast"},
    {".rope.scaling.yarn_beta_slow", ".rope.scaling.beta_slow"},
    {"mistral3.rope.scaling.yarn_log_multiplier", "mistral3.rope.scaling.mscale_all_dim"},
    {"mistral3.attention.temperature_scale", "mistral3.rope.scaling_beta"}};

std::string WithOtherEnd(std::string_view key, std::string_view end, std::string_view other) {
  return std::string(key.substr(0, key.size() - end.size())).append(other);
}

}  // namespace

std::string KeyInFile(const GgufFile& file, std::string_view key) {
  for (const auto& [usual, ollamas] : kOllamaKeys) {
    if (!key.ends_with(usual) || file.FindEntry(key) != nullptr) continue;
    const GgufEntry* entry = file.FindEntry(WithOtherEnd(key, usual, ollamas));
    // Ollama writes 0 for a setting that config.json lacks.
    if (entry != nullptr && entry->AsFloat() != 0.0) return std::string(entry->key);
  }
  return std::string(key);
}

bool RepeatsUsualKey(const GgufFile& file, const GgufEntry& entry) {
  for (const auto& [usual, ollamas] : kOllamaKeys) {
    if (entry.key.ends_with(ollamas) && entry.AsFloat().has_value())
      return file.FindFloat(WithOtherEnd(entry.key, ollamas, usual)) == entry.AsFloat();
  }
  return false;
}

}  // namespace kvasir
