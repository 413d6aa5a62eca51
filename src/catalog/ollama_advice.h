// Words the advice in the error for one of Ollama's models whose weights Kvasir cannot read.
// Thread: pure function.
#ifndef KVASIR_CATALOG_OLLAMA_ADVICE_H_
#define KVASIR_CATALOG_OLLAMA_ADVICE_H_

#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// For a well-known model, the advice names an ordinary GGUF file of similar size to use instead. For
// any other, it describes what to look for.
std::string AdviceOnOllamaVariant(const LocalModel& model);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_OLLAMA_ADVICE_H_
