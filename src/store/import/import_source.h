// ImportSource: a folder or a Redis from which `kvasir import` copies stored responses.
//
// A source has *records* (store/records/record.h). Each is the *text* of a response, or a
// *tombstone* that records an erasure. A record that a server has not yet sent on to its remote
// store is in that store's *outbox*, in the server's folder.
//
// An import leaves a *mark* in the source: a file or key that lists the records that it has read. A
// source with records that its mark lacks still awaits its import.
// Thread: one; calls wait for disk and network.
#ifndef KVASIR_STORE_IMPORT_IMPORT_SOURCE_H_
#define KVASIR_STORE_IMPORT_IMPORT_SOURCE_H_

#include <algorithm>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "store/import/import_ledger.h"
#include "store/records/listed_record.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

// True for a text, and for a tombstone that has not reached its store.
inline bool IsReasonToImport(const ListedRecord& record) {
  return record.is_text || !record.outbox.empty();
}

// The outbox of a tombstone that a full disk has kept out of the database, so that it is only a
// file (store/records/erasure_notes.h). It applies both to its folder and to the server's remote
// store.
inline constexpr const char* kUnsavedOutbox = "unsaved";

// Cuts items into the batches of one transaction or round trip each.
template <typename Item>
std::vector<std::span<const Item>> InBatches(const std::vector<Item>& items) {
  constexpr size_t kBatchCount = 256;
  std::vector<std::span<const Item>> batches;
  for (size_t at = 0; at < items.size(); at += kBatchCount)
    batches.emplace_back(&items[at], std::min(kBatchCount, items.size() - at));
  return batches;
}

class ImportSource {
 public:
  virtual ~ImportSource() = default;

  // Lists all records, which may include expired ones.
  virtual StatusOr<std::vector<ListedRecord>> List() = 0;
  // As List, but a text may lack all fields other than its name. That can be much faster.
  virtual StatusOr<std::vector<ListedRecord>> ListNames() { return List(); }
  // The ledger of the imports whose target this source has been.
  virtual StatusOr<ImportLedger> ReadLedger() = 0;
  // Reads the texts with these names, and leaves out those that have gone meanwhile. A damaged one
  // may lack all fields other than its name.
  virtual StatusOr<std::vector<Record>> Read(std::span<const std::string> names) = 0;
  // Deletes these texts from the source, and leaves no tombstones for them.
  virtual Status Remove(std::span<const Record> texts) = 0;
  virtual StatusOr<std::string> ReadMark() = 0;  // Empty if there is none.
  // Replaces the mark with a text from MarkOf.
  virtual Status WriteMark(const std::string& mark) = 0;
  virtual std::string mark_name() const = 0;  // Its file or key, for messages.
};

std::unique_ptr<ImportSource> OpenFolderSource(const std::string& folder);
std::unique_ptr<ImportSource> OpenRedisSource(std::shared_ptr<RespPeer> redis);

// A mark's first line has these two words, and each further line names a record.
struct MarkHead {
  std::string target;  // Identifies the database that got the records; empty if there is no mark.
  std::string place;   // Identifies the store to which the source belongs (response_import.h).
};
// Returns the text of a mark which says that `records` were imported.
std::string MarkOf(const MarkHead& head, std::span<const ListedRecord> records);
MarkHead HeadOfMark(const std::string& mark);

// Whether the source has an unexpired record that its mark lacks, and that is a reason to import.
// After a first import, every new tombstone counts too, because it may erase a text that was
// copied.
StatusOr<bool> AwaitsImport(ImportSource& source, TimeUs now);

// Whether the source has a text that is neither expired nor erased.
StatusOr<bool> HasResponses(ImportSource& source, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_IMPORT_SOURCE_H_
