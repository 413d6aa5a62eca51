// Measures what a model will need, for the memory plan. Reads no weights. Thread: any.
#ifndef KVASIR_ENGINE_LOADING_MEMORY_NEEDS_H_
#define KVASIR_ENGINE_LOADING_MEMORY_NEEDS_H_

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "engine/loading/memory_plan.h"

namespace kvasir {

// The needs of LoadedModel::Load and of transfers to stores; options.head counts as the model's own.
// `draft` is the file of options.draft, or null. Fails as Load would if the model or its KV layout is
// invalid. REQUIRES: options.team is set.
StatusOr<MemoryNeeds> MeasureNeeds(const GgufFile& file, const GgufFile* draft,
                                   const LoadedModelOptions& options);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_MEMORY_NEEDS_H_
