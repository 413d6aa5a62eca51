// Opens the stores in which a process saves nothing, but which may have KV of earlier runs. A clear
// must reach those too.
// Thread: the one that starts the process.
#ifndef KVASIR_SERVER_UNUSED_STORES_H_
#define KVASIR_SERVER_UNUSED_STORES_H_

#include "base/status.h"
#include "server/store_opener.h"

namespace kvasir {

// Adds the default folder of KV, if it exists and --kv-disk names another place or none.
Status AddDefaultFolderToErase(const StoreFlags& flags, OpenedStores* opened);

// Opens that folder and all the stores of `opener` for a process that has no KV to save.
// REQUIRES: Prepare has succeeded.
StatusOr<OpenedStores> OpenToErase(StoreOpener& opener);

}  // namespace kvasir

#endif  // KVASIR_SERVER_UNUSED_STORES_H_
