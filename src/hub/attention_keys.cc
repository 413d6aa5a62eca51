#include "hub/attention_keys.h"

#include <fnmatch.h>

#include <optional>
#include <string>

#include "model/config/ollama_keys.h"

namespace kvasir {
namespace {

bool KeyMatches(std::string_view key, const char* pattern) {
  return ::fnmatch(pattern, std::string(key).c_str(), FNM_EXTMATCH) == 0;
}

bool HoldsInLayer(const GgufEntry& entry, const Attention& layer, const ModelConfig& config) {
  const auto is = [&entry](const char* pattern) { return KeyMatches(entry.key, pattern); };
  std::optional<double> value = entry.AsFloat();
  if (const auto whole = entry.AsUint()) value = static_cast<double>(*whole);
  const RopeConfig& rope = layer.rope;
  if (is("*.rope.*") && rope.dim == 0) return true;
  if (is("*@(freq_base|rope?theta)*")) {
    const bool is_for_others = layer.window == 0 ? is("*@(swa|local)*") : is("*global*");
    return is_for_others || value == rope.base;
  }
  if (is("*.rope.scaling.@(beta_fast|beta_slow|mscale_all_dim)"))
    return rope.yarn.original_context == 0;
  if (is("*.rope.scaling.@(mscale|extrapolation_factor)"))
    return rope.yarn.original_context == 0 || value == 1.0;
  if (is("*.rope.scaling.@(low|high)_freq_factor")) return !rope.divisors.empty();
  if (is("*partial_rotary_factor")) return value == static_cast<double>(rope.dim) / layer.head_dim;
  if (is("*.attention.head_dim")) return value == layer.head_dim;
  if (is("*sliding_window")) return layer.window == 0 && value >= config.context_length;
  return false;
}

}  // namespace

bool IsAttentionKey(std::string_view key) {
  // The tensors show sizes and biases, and the sections of M-RoPE do not change text.
  return KeyMatches(key, "*[._]@(rope|rotary|yarn|alibi|attention|attn|window|swa)?([._]*)") &&
         !KeyMatches(key, "*@(_rank|_length_mla|relative_length|attention?bias)") &&
         !KeyMatches(key, "*@(dropout|mrope_*|max_window_layers)");
}

bool HoldsAnyway(const GgufFile& file, const ModelConfig& config, const GgufEntry& entry) {
  const auto differs = [&](const Attention& layer) { return !HoldsInLayer(entry, layer, config); };
  return RepeatsUsualKey(file, entry) || !config.Largest<Attention>(differs);
}

}  // namespace kvasir
