// The models in Ollama's stores, which are only read.
//
// A store has a JSON file manifests/HOST/NAMESPACE/NAME/TAG for each model. It lists layers, which are
// the files blobs/sha256-DIGEST. Invariant: no result names or contains a file outside blobs/.
// Thread: any.
#ifndef KVASIR_CATALOG_OLLAMA_STORE_H_
#define KVASIR_CATALOG_OLLAMA_STORE_H_

#include <string>
#include <string_view>
#include <vector>

#include "catalog/catalog.h"

namespace kvasir {

// $OLLAMA_MODELS, the user's store, and that of the system's service. They need not exist.
std::vector<std::string> OllamaStores();

// One model for each name; the first store that has it counts. Reads no GGUF file.
std::vector<LocalModel> FindOllamaModels(const std::vector<std::string>& stores);

// What to do if only Ollama can read the weights of the model `name`.
std::string AdviceOnOllamaVariant(std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_OLLAMA_STORE_H_
