// Lets the pins of a model outlast its sleep, in the file that its parent keeps for them.
// REQUIRES: the engine does not run on another thread.
#ifndef KVASIR_SERVER_KEPT_PINS_H_
#define KVASIR_SERVER_KEPT_PINS_H_

#include <cstdint>
#include <span>

#include "base/clock.h"
#include "engine/engine.h"
#include "kv/kv_cache.h"
#include "request/adapter.h"
#include "store/root_owners.h"

namespace kvasir {

void SavePins(KvCache& cache, const RootOwners& root_owners, std::span<const Adapter> adapters);
// Loads or computes the KV of each saved pin, and pins it again. They were within their owners' shares.
void RestorePins(Engine& engine, KvCache& cache, RootOwners& root_owners,
                 std::span<const Adapter> adapters, const Clock& clock);
// For the parent of a model that sleeps: removes the pins that these owners own from its `file`.
void DropSavedPins(int file, std::span<const BlockHash> owners);

}  // namespace kvasir

#endif  // KVASIR_SERVER_KEPT_PINS_H_
