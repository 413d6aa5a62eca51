// Decides whether --lora is merged, and brings the other adapters of a model to this machine.
#ifndef KVASIR_SERVER_MODEL_FETCH_ADAPTERS_H_
#define KVASIR_SERVER_MODEL_FETCH_ADAPTERS_H_

#include "base/status.h"
#include "server/model/model_flags.h"
#include "server/model/model_path.h"

namespace kvasir {

// FetchModelToLoad for the commands that can apply unmerged adapters. A single --lora is merged if
// that is possible, since its bits and block names must stay. Sets model.adapters.fetched to all others.
Status FetchWithAdapters(ModelFlags& model, Companions with = {});

// For a process that needs only the model's roots, under which the KV of unmerged adapters lies.
void KeepOnlyMergedAdapter(ModelFlags& model);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_FETCH_ADAPTERS_H_
