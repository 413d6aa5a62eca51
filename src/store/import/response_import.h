// Copies the stored responses of earlier places into one database (docs/dev/RECORDS.md).
//
// Erasures go first, then the texts, and a source's mark last. Each step can be repeated, so an import
// may be killed at any time.
// Invariant: a deletion covers its text everywhere, but a clear only the texts of its own *place*. A
//            record belongs to the place of its source, and to the one for which it waits in an outbox.
// Thread:    one, which must have SIGPIPE ignored.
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
    std::string place;    // Empty: a place of its own, which its mark names.
    std::unique_ptr<ImportSource> records;
    bool is_shared = false;           // By a fleet's servers, which a missing mark would stop.
    bool gives_texts = true;          // False: it is read only for the erasures that wait there.
    bool waits_for_postgres = false;  // Otherwise its outboxes are those of a --kv-remote.
  };

  std::vector<Source> sources;
  std::unique_ptr<ImportTarget> target;
  std::string target_address;
  std::string target_place;
  bool is_target_shared = false;
  // By the outboxes of --kv-remote. A clear that waits for another store of KV is an error.
  std::map<std::string, std::string> places_of_outboxes;
  std::optional<BlockCodec::Key> key;
  bool removes = false;
};

// Each response counts once, however many sources have it.
struct ImportCounts {
  uint64_t imported = 0;  // The target has them, perhaps from an earlier run.
  uint64_t erased = 0;
  uint64_t unreadable = 0;  // Damaged, or under another store key.
  uint64_t without_room = 0;
};

// Logs its progress.
StatusOr<ImportCounts> ImportResponses(const ImportPlan& plan, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_RESPONSE_IMPORT_H_
