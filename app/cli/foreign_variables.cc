#include "cli/foreign_variables.h"

#include <unistd.h>

#include <algorithm>
#include <string>
#include <string_view>
#include <utility>

#include "cli/output.h"
#include "text/edit_distance.h"

namespace kvasir {

void WarnOfForeignVariables() {
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view variable = *entry;
    const std::string_view name = variable.substr(0, variable.find('='));
    if (!name.starts_with("LLAMA_") && !name.starts_with("VLLM_")) continue;
    LogLine(fmt::format("{} is ignored; Kvasir's variables are called KVASIR_<OPTION>", name));
  }
}

void WarnOfOllamaVariables() {
  constexpr std::pair<std::string_view, std::string_view> kOptions[] = {
      {"OLLAMA_CONTEXT_LENGTH", "--ctx"},
      {"OLLAMA_HOST", "--host and --port"},
      {"OLLAMA_KEEP_ALIVE", "--sleep-idle-seconds"},
      {"OLLAMA_KV_CACHE_TYPE", "--kv-type"},
      {"OLLAMA_MAX_LOADED_MODELS", "--models-max"},
      {"OLLAMA_MAX_QUEUE", "--max-queue"},
      {"OLLAMA_NUM_PARALLEL", "--max-batch"},
      {"OLLAMA_ORIGINS", "--cors-origin"}};
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view variable = *entry;
    const std::string_view name = variable.substr(0, variable.find('='));
    if (!name.starts_with("OLLAMA_") || name == "OLLAMA_MODELS") continue;
    std::string line = fmt::format("{} is ignored", name);
    for (const auto& [known, option] : kOptions) {
      if (name == known) line += fmt::format("; use {}", option);
    }
    LogLine(line);
  }
}

std::optional<std::string> MisspeltVariable(std::string_view name,
                                            std::span<const std::string> known) {
  constexpr std::string_view kPrefix = "KVASIR_";
  if (!name.starts_with(kPrefix)) return std::nullopt;
  const auto distance = [&](const std::string& other) -> size_t {
    return EditDistance(name, other);
  };
  const std::string& nearest = *std::ranges::min_element(known, {}, distance);
  // Scripts and Kubernetes set other variables with this prefix.
  const size_t most = std::min<size_t>(2, (name.size() - kPrefix.size()) / 4);
  if (nearest == name || distance(nearest) > most) return std::nullopt;
  return nearest;
}

void WarnOfMisspeltVariables(std::span<const std::string> known) {
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view variable = *entry;
    const std::string_view name = variable.substr(0, variable.find('='));
    if (const std::optional<std::string> meant = MisspeltVariable(name, known))
      LogLine(fmt::format("warning: {} is ignored; did you mean {}?", name, *meant));
  }
}

}  // namespace kvasir
