// Finds models that 8-bit KV would spoil. It rounds a key with one scale, and r8 a query too, so a
// score's error grows with the product of their norms. Some models get large norms from their biases.
// Thread: any.
#ifndef KVASIR_SERVER_MODEL_LARGE_BIASES_H_
#define KVASIR_SERVER_MODEL_LARGE_BIASES_H_

#include "hub/model_source.h"
#include "server/model/model_flags.h"

namespace kvasir {

// The same on every machine, and in every release: the types of --fast, and so block names, follow it.
bool HasLargeAttentionBiases(const ModelSource& source);

// `types`, or f16 for such a model, unless the user has named a KV type.
KvTypes SafeKvTypes(KvTypes types, const ModelFlags& flags, const ModelSource& source);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_LARGE_BIASES_H_
