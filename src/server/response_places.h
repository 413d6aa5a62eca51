// The one database in which a server keeps its stored responses, as its options choose it.
// Thread: the one that starts the process.
#ifndef KVASIR_SERVER_RESPONSE_PLACES_H_
#define KVASIR_SERVER_RESPONSE_PLACES_H_

#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "server/store_flags.h"
#include "store/postgres/postgres_records.h"
#include "store/records/record_store.h"
#include "store/store_members.h"

namespace kvasir {

struct ResponsePlace {
  std::optional<PostgresRecords::Options> postgres = {};
  RecordStore::Options sqlite = {};  // Without `postgres`. It may be in memory, or have a refusal.
};

// Refuses a start that would create a database in --kv-disk while the state folder has responses.
// Those would get 404, and outlast a confirmed clear. The server must not join the state folder
// unasked either, because a test server's clear would then erase another server's responses.
// A parent checks for its children, whose later starts must not depend on what was stored since.
Status CheckNoResponsesAreHidden(const StoreFlags& flags);

// Creates the place's folder, but not its database. REQUIRES: the flags have read their key.
StatusOr<ResponsePlace> PrepareResponsePlace(const StoreFlags& flags);

// Opens that place for a server. Fails if a Redis among `remote` awaits its import.
StatusOr<std::unique_ptr<RecordKeeper>> OpenResponseKeeper(const ResponsePlace& place,
                                                           const StoreFlags& flags,
                                                           const StoreMembers& remote);

// Creates a missing database, and logs what the operator must know about the place. Only one start
// says that a database is new, so call it when nothing else can fail that start.
void AnnounceResponsePlace(const ResponsePlace& place, const StoreFlags& flags);

}  // namespace kvasir

#endif  // KVASIR_SERVER_RESPONSE_PLACES_H_
