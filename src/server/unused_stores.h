// Opens the stores in which a process saves nothing, but which may have KV of earlier runs. A clear
// must reach those too.
// Thread: the one that starts the process.
#ifndef KVASIR_SERVER_UNUSED_STORES_H_
#define KVASIR_SERVER_UNUSED_STORES_H_

#include "base/status.h"
#include "server/store_opener.h"

namespace kvasir {

// Notes the folder of --kv-disk for later starts, and adds the earlier ones: the default folder, and
// each noted one that no running server uses.
Status AddEarlierFoldersToErase(const StoreFlags& flags, OpenedStores* opened);

// Opens those folders and all the stores of `opener` for a process that has no KV to save.
// REQUIRES: Prepare has succeeded.
StatusOr<OpenedStores> OpenToErase(StoreOpener& opener);

}  // namespace kvasir

#endif  // KVASIR_SERVER_UNUSED_STORES_H_
