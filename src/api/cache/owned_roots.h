// The roots of all salts that a client has used (store/root_owners.h). A client is a key, or one of a
// router's clients within that key. A group of clients owns its root itself, and so does a named prompt.
// REQUIRES: the calls have a model. Thread: any.
#ifndef KVASIR_API_CACHE_OWNED_ROOTS_H_
#define KVASIR_API_CACHE_OWNED_ROOTS_H_

#include <string>
#include <vector>

#include "api/served_model.h"
#include "api/service.h"
#include "api/stored/response_call.h"
#include "kv/block_hash.h"
#include "store/kv_erasure.h"

namespace kvasir {

// What stores must drop for a clear. `model` is the first name of the model that the request names,
// or empty. This needs no model.
KvClearOrder ClearOrderOf(const ResponseCall& call, const KeyGroup& key_group,
                          const KvClearRequest& request, const std::string& model);

// As NoteUseOfRoot, for the root of a named prompt.
ClearGeneration NoteUseOfPrompt(const ApiService& service, const ServedModel& model,
                                const std::string& prompt);

// The order's roots, with those that this process knows as owned by them. Sorted.
std::vector<BlockHash> RootsToClear(const ServedModel& model, const KvClearOrder& order);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_OWNED_ROOTS_H_
