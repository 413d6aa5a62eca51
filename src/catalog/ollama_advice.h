// Words the advice in the error for one of Ollama's models whose weights Kvasir cannot read.
// Thread: pure function.
#ifndef KVASIR_CATALOG_OLLAMA_ADVICE_H_
#define KVASIR_CATALOG_OLLAMA_ADVICE_H_

#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// Returns a clause to end the error message with. For a well-known model, it names a GGUF file on
// Hugging Face to use instead. For any other, it describes what to look for.
std::string AdviceOnOllamaVariant(const LocalModel& model);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_OLLAMA_ADVICE_H_
