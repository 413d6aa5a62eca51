// The environment variables of llama-server, vLLM and Ollama, which a container may still set for Kvasir.
#ifndef KVASIR_APP_CLI_FOREIGN_VARIABLES_H_
#define KVASIR_APP_CLI_FOREIGN_VARIABLES_H_

#include <optional>
#include <span>
#include <string>
#include <string_view>

namespace kvasir {

// Logs the name of each one that is set, and never its value.
void WarnOfForeignVariables();

// The same for Ollama's, with the options that replace them. Only OLLAMA_MODELS has an effect.
void WarnOfOllamaVariables();

// The one of the `known` KVASIR_ variables that `name` is close to, but not equal to.
std::optional<std::string> MisspeltVariable(std::string_view name,
                                            std::span<const std::string> known);
void WarnOfMisspeltVariables(std::span<const std::string> known);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_FOREIGN_VARIABLES_H_
