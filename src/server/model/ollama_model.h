// Which files serve one of Ollama's models, if any. Listing, offering and running all ask here, so they
// agree. Thread: any.
#ifndef KVASIR_SERVER_MODEL_OLLAMA_MODEL_H_
#define KVASIR_SERVER_MODEL_OLLAMA_MODEL_H_

#include <string>

#include "catalog/catalog.h"

namespace kvasir {

// The model itself if it loads, or else with the files of its first alternative that does. The error says
// why none does, and what to do. Reads no weights, unless they are linked.
StatusOr<LocalModel> ServableOllamaModel(const LocalModel& model, const std::string& models_dir);

// For a servable model: why it has no chat template, and what to do.
Status CheckOllamaModelChats(const LocalModel& model);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_OLLAMA_MODEL_H_
