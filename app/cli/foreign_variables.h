// The environment variables of llama-server, vLLM and Ollama, which a container may still set for Kvasir.
#ifndef KVASIR_APP_CLI_FOREIGN_VARIABLES_H_
#define KVASIR_APP_CLI_FOREIGN_VARIABLES_H_

#include <span>
#include <string>

namespace kvasir {

// Logs the name of each one that is set, and never its value. `has_key`: clients need an API key.
void WarnOfForeignVariables(bool has_key);

// The same for Ollama's, with the options that replace them. Only OLLAMA_MODELS has an effect.
void WarnOfOllamaVariables();

// Warns of each KVASIR_ variable that is not among the `known`, but close to one of them.
void WarnOfMisspeltVariables(std::span<const std::string> known);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_FOREIGN_VARIABLES_H_
