// The roots of all salts that a client has used (store/root_owners.h). A client is a key, or one of a
// router's clients within that key. REQUIRES: the calls have a model. Thread: any.
#ifndef KVASIR_API_KEYS_OWNED_ROOTS_H_
#define KVASIR_API_KEYS_OWNED_ROOTS_H_

#include <string>
#include <vector>

#include "api/call.h"
#include "kv/block_hash.h"

namespace kvasir {

// To be called before anything is kept under `root`, the root of the call's `cache_salt`.
void NoteUseOfSalt(const ApiCall& call, const std::string& cache_salt, const BlockHash& root);

// The roots to clear: the client's root without a salt, those that this process knows, and
// their owner, by which the stores find the others.
std::vector<BlockHash> AllRootsOf(const ApiCall& call);

// The salts of the roots that stores must drop for a clear. This needs no model.
std::vector<std::string> SaltsToDrop(const ApiCall& call, const std::string& cache_salt,
                                     bool all_salts);

}  // namespace kvasir

#endif  // KVASIR_API_KEYS_OWNED_ROOTS_H_
