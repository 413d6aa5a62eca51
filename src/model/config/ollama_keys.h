// The keys that Ollama's converter spells in its own way. Thread: pure functions.
// Source: llama/compat/llama-ollama-compat.cpp and convert/ in Ollama's repository.
#ifndef KVASIR_MODEL_CONFIG_OLLAMA_KEYS_H_
#define KVASIR_MODEL_CONFIG_OLLAMA_KEYS_H_

#include <string>
#include <string_view>

#include "gguf/file.h"

namespace kvasir {

// `key`, or Ollama's spelling of it if the file has only that.
std::string KeyInFile(const GgufFile& file, std::string_view key);

// Whether the entry is Ollama's spelling of a key that the file has too, with the same value.
bool RepeatsUsualKey(const GgufFile& file, const GgufEntry& entry);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_OLLAMA_KEYS_H_
