// ImportSource: an earlier place of stored responses: a folder, or a Redis.
//
// An import leaves a *mark* there, which lists the records that it has read. A source that has other
// records still awaits its import. Thread: one; calls wait for disk and network.
#ifndef KVASIR_STORE_IMPORT_IMPORT_SOURCE_H_
#define KVASIR_STORE_IMPORT_IMPORT_SOURCE_H_

#include <algorithm>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "store/records/record.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

struct ListedRecord : Record {  // A text has only its size, in decimal digits.
  std::string outbox;           // Names the store for which it waits; empty if there is none.

  // It is a text, or an erasure that its store has not got.
  bool is_reason_to_import() const { return !is_tombstone() || !outbox.empty(); }
};

// The outbox of an erasure that a full disk has left in a note. It waits for all places of its server.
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

  virtual StatusOr<std::vector<ListedRecord>> List() = 0;
  // The same, but a text needs only its name. That can be much faster.
  virtual StatusOr<std::vector<ListedRecord>> ListNames() { return List(); }
  // Leaves out the texts that have gone meanwhile.
  virtual StatusOr<std::vector<Record>> Read(std::span<const std::string> names) = 0;
  virtual Status Remove(std::span<const Record> texts) = 0;
  virtual StatusOr<std::string> ReadMark() = 0;  // Empty if there is none.
  virtual Status WriteMark(const std::string& mark) = 0;
  virtual std::string mark_name() const = 0;  // Its file or key, for messages.
};

std::unique_ptr<ImportSource> OpenFolderSource(const std::string& folder);
std::unique_ptr<ImportSource> OpenRedisSource(std::shared_ptr<RespPeer> redis);

// A mark's first line has these two words, and each further line names a record.
struct MarkHead {
  std::string target;  // As ImportPlan::target_place; empty if there is no mark.
  std::string place;
};
std::string MarkOf(const MarkHead& head, std::span<const ListedRecord> records);
MarkHead HeadOfMark(const std::string& mark);

// Whether it has a live text or a waiting erasure that its mark lacks. If it has a mark, any further
// erasure counts too, because that may cover a text that was copied.
StatusOr<bool> AwaitsImport(ImportSource& source, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_IMPORT_SOURCE_H_
