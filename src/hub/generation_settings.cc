#include "hub/generation_settings.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace kvasir {
namespace {

// The other settings of Transformers that change an answer, each with the number that turns it off.
// max_length and max_new_tokens are left out: every request has a limit of its own.
constexpr std::pair<std::string_view, double> kOtherGenerationSettings[] = {
    {"begin_suppress_tokens", 0},
    {"bad_words_ids", 0},
    {"sequence_bias", 0},
    {"force_words_ids", 0},
    {"forced_bos_token_id", -1},
    {"forced_eos_token_id", -1},
    {"stop_strings", 0},
    {"min_length", 0},
    {"min_new_tokens", 0},
    {"no_repeat_ngram_size", 0},
    {"encoder_no_repeat_ngram_size", 0},
    {"encoder_repetition_penalty", 1},
    {"exponential_decay_length_penalty", 0},
    {"presence_penalty", 0},
    {"frequency_penalty", 0},
    {"top_h", 0},
    {"epsilon_cutoff", 0},
    {"eta_cutoff", 0},
    {"num_beams", 1},
    {"penalty_alpha", 0},
    {"guidance_scale", 1},
    {"dola_layers", 0},
    {"token_healing", 0},
    {"watermarking_config", 0},
    {"mirostat", 0}};

bool IsSettingOn(const SortedJson* value, double off) {
  if (value == nullptr) return false;
  if (value->is_number()) return value->get<double>() != off;
  return value->is_boolean() ? value->get<bool>() : !value->empty();
}

// Earlier releases loaded a folder whatever these settings were, so a wrong value is only ignored.
constexpr std::string_view kTolerantSettings[] = {"do_sample", "suppress_tokens", "typical_p",
                                                  "xtc_probability", "xtc_threshold"};

bool IsSoundSetting(std::string_view name, const SortedJson& value) {
  if (name == "do_sample") return value.is_boolean();
  if (name != "suppress_tokens") return value.is_number();
  const auto is_id = [](const SortedJson& id) {
    return id.is_number_unsigned() && id <= INT32_MAX;
  };
  return value.is_array() && std::all_of(value.begin(), value.end(), is_id);
}

}  // namespace

void WriteSampling(const HubConfig& generation, GgufMetadata& keys) {
  const auto key = [](std::string_view name) { return "general.sampling." + std::string(name); };
  constexpr std::pair<std::string_view, std::string_view> kNumbers[] = {
      {"temperature", "temp"},
      {"top_p", "top_p"},
      {"min_p", "min_p"},
      {"repetition_penalty", "penalty_repeat"}};
  for (const auto& [from, to] : kNumbers) {
    if (generation.Has(from)) keys.Float(key(to), generation.Number(from));
  }
  // Some folders turn it off with -1.
  if (generation.Number("top_k", -1) >= 0) keys.Uint(key("top_k"), generation.Count("top_k"));
  for (const std::string_view name : kTolerantSettings) {
    const SortedJson* const value = generation.Find(name);
    if (value == nullptr || !IsSoundSetting(name, *value)) continue;
    if (value->is_number()) {
      keys.Float(key(name), value->get<double>());
    } else if (value->is_boolean()) {
      if (!value->get<bool>()) keys.Float(key("temp"), 0.0);
    } else if (!value->empty()) {
      keys.Ints("tokenizer.ggml.suppress_tokens", value->get<std::vector<int32_t>>());
    }
  }
}

std::set<std::string> IgnoredGenerationSettings(const HubConfig& generation) {
  std::set<std::string> names;
  for (const std::string_view name : kTolerantSettings) {
    const SortedJson* const value = generation.Find(name);
    if (value != nullptr && !IsSoundSetting(name, *value)) names.emplace(name);
  }
  for (const auto& [name, off] : kOtherGenerationSettings) {
    if (IsSettingOn(generation.Find(name), off)) names.emplace(name);
  }
  return names;
}

}  // namespace kvasir
