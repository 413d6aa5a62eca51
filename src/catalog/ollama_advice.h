// What to use in place of a model whose weights only Ollama can read. Thread: pure function.
#ifndef KVASIR_CATALOG_OLLAMA_ADVICE_H_
#define KVASIR_CATALOG_OLLAMA_ADVICE_H_

#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// Names an ordinary GGUF file of similar size if the model is a common one, and otherwise describes it.
std::string AdviceOnOllamaVariant(const LocalModel& model);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_OLLAMA_ADVICE_H_
