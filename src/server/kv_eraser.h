// Erases the saved KV of a parent's sleeping model, without loading it. It runs in a child process.
#ifndef KVASIR_SERVER_KV_ERASER_H_
#define KVASIR_SERVER_KV_ERASER_H_

#include <vector>

#include "engine/loading/loaded_model.h"
#include "server/parent_link.h"

namespace kvasir {

// The roots that the model has with each KV type but that of `layout`.
std::vector<RootOfSalt> RootsOfOtherKvTypes(const Digest& digest, const ModelConfig& config,
                                            const KvLayout& layout);

// Tells the parent each store that has not confirmed it. Blocks are named after the weights' digest, so
// the first call reads the model's files. The parent keeps the result, in the place of kPinsFile.
Status EraseSavedKv(const ParentLink& link);

// Returns when the stores have confirmed the clears that earlier processes have left. It needs no model.
Status FinishClears(const ParentLink& link);

}  // namespace kvasir

#endif  // KVASIR_SERVER_KV_ERASER_H_
