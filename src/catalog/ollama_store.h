// Finds the models that Ollama has downloaded. Kvasir never writes to Ollama's folders ("stores").
//
// A store has a JSON file manifests/HOST/NAMESPACE/NAME/TAG for each model. This manifest lists the
// model's parts, such as its weights and its template. They are the "blobs", the files
// blobs/sha256-DIGEST. A blob may be a symbolic link, so that programs can share weights. The target
// must then have that digest. FindOllamaModels verifies small targets, and CheckLinkedWeights large ones.
//
// Newer releases of Ollama write manifests-v2/, which takes precedence. A manifest there may instead
// list other manifests, one for each of Ollama's inference backends. Those are blobs too, and need not
// be on this machine.
// Thread: any.
#ifndef KVASIR_CATALOG_OLLAMA_STORE_H_
#define KVASIR_CATALOG_OLLAMA_STORE_H_

#include <string>
#include <vector>

#include "catalog/catalog.h"

namespace kvasir {

// Returns the paths where a store may be: $OLLAMA_MODELS, the user's store, and those of the system's
// service. They need not exist.
std::vector<std::string> OllamaStores();

// Logs a warning for each store that the user may not read, and if $OLLAMA_MODELS is not a store.
void WarnOfUnreadStores();

// Returns one model for each name, from the first store that has it. Reads no GGUF file.
std::vector<LocalModel> FindOllamaModels(const std::vector<std::string>& stores);

// `model` is a result of FindOllamaModels. Fails if one of the model's blobs is a link to a file
// with another digest. Hashing reads the whole file, so the result is cached below `models_folder`
// until that file changes.
Status CheckLinkedWeights(const LocalModel& model, const std::string& models_folder);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_OLLAMA_STORE_H_
