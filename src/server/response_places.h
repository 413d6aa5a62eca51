// Chooses where a server keeps new stored responses, and in which places it looks for earlier ones.
// Thread: the one that starts the server.
#ifndef KVASIR_SERVER_RESPONSE_PLACES_H_
#define KVASIR_SERVER_RESPONSE_PLACES_H_

#include <memory>

#include "base/status.h"
#include "server/store_flags.h"
#include "store/records/record_store.h"

namespace kvasir {

// `options` has all but the folders. Warns if responses will not last.
StatusOr<std::unique_ptr<RecordKeeper>> OpenResponseKeeper(const StoreFlags& flags,
                                                           RecordStore::Options options);

}  // namespace kvasir

#endif  // KVASIR_SERVER_RESPONSE_PLACES_H_
