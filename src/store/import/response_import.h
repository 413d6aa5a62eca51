// Copies stored responses from folders and Redis servers into one database, for `kvasir import`.
//
// It copies the erasures first, then the responses, and last writes a *mark* into each source,
// which says that it was imported. Each step can be repeated, so an import may be killed at any
// time.
//
// A *place* is one store that servers have used: a folder, a Redis, or all storage nodes together.
// A record belongs to the place of its source. If it is in an *outbox*, where a server has queued
// it for a remote store, it also belongs to the place of that store. A text that was
// imported into its source also belongs to all its earlier places.
// Invariant: the deletion of one response erases it in all places, but the clear of a client's
//            responses erases only those of its own places.
// Thread:    one, which must have SIGPIPE ignored. Design: docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_IMPORT_RESPONSE_IMPORT_H_
#define KVASIR_STORE_IMPORT_RESPONSE_IMPORT_H_

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "store/import/import_source.h"
#include "store/import/import_target.h"

namespace kvasir {

struct ImportPlan {
  struct Source {
    std::string address;  // For messages.
    // The id of its place. Empty: it is a place of its own, whose id is kept in its mark.
    std::string place;
    std::unique_ptr<ImportSource> records;
    // Several servers use it. They do not start until it has a mark, so writing that must succeed.
    bool is_shared = false;
    // False: its responses are not copied, and it gets no mark. It is read only for the erasures in
    // its outboxes.
    bool gives_texts = true;
    // Its outboxes are for PostgreSQL, and not for a --kv-remote.
    bool waits_for_postgres = false;
  };

  std::vector<Source> sources;
  std::unique_ptr<ImportTarget> target;
  std::string target_address;  // For messages.
  // The id of the target as a place. The marks name it, and records of this place need no ledger
  // (import_ledger.h).
  std::string target_place;
  bool is_target_shared = false;  // The target is PostgreSQL, which all servers of a fleet can use.
  // Maps each known outbox for a --kv-remote (ListedRecord::outbox) to the id of that store's
  // place. A clear in another such outbox fails the import.
  std::map<std::string, std::string> places_of_outboxes;
  std::optional<BlockCodec::Key> key;  // The store key, with which the responses are encrypted.
  bool removes = false;  // Deletes the imported, erased and expired responses from their sources.
};

// Each response counts once, however many sources have it.
struct ImportCounts {
  uint64_t imported = 0;      // The target has them, perhaps from an earlier run.
  uint64_t erased = 0;        // Not imported, because a deletion or a clear covers them.
  uint64_t unreadable = 0;    // Damaged, or under another store key.
  uint64_t without_room = 0;  // They did not fit into the target.
};

// Logs its progress. `now` is Unix time; records that have expired by then are not copied.
// Unreadable responses and those without room are counted, and are no error.
StatusOr<ImportCounts> ImportResponses(const ImportPlan& plan, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_RESPONSE_IMPORT_H_
