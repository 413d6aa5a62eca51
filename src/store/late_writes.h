// LateWrites: tracks the writes of KV that may still reach a remote store after a clear.
//
// A clear deletes the blocks under a root, which is the hash that groups one client's KV. One such
// deletion is a *sweep*. But a write that was *lost*, which means that it was sent and got no
// answer, can wait in a proxy or in the store's queue and arrive after the sweep. So a sweep is the
// last one only if no write is in flight when it begins, and `horizon_us` have passed since the
// last loss.
//
// Other servers, and this one after a restart, must know these writes too. So a root with lost
// writes has a marker file, its *mark* (mark_files.h), with one line "<may arrive until> <key>" for
// each.
// Thread: one at a time. Roots are from BlockCodec::StoredRoot, and all times are Unix times.
#ifndef KVASIR_STORE_LATE_WRITES_H_
#define KVASIR_STORE_LATE_WRITES_H_

#include <cstddef>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "kv/block_hash.h"
#include "store/mark_files.h"

namespace kvasir {

// A wildcard in a set of a store's keys. The keys are unknown, so a sweep must delete the whole
// root.
inline constexpr const char* kAnyStoreKey = "*";

class LateWrites {
 public:
  // Under one root. Further lost writes are noted as kAnyStoreKey.
  static constexpr size_t kMaxLostKeys = 4096;

  struct Write {
    // Its root, and that root's owners (root_owners.h). A clear of any of them covers the write.
    std::vector<BlockHash> roots;
    std::string key;  // The key or object that it creates in the store.
  };
  // The writes that may still arrive after a sweep has begun.
  struct Expected {
    // Their Write::key, or kAnyStoreKey. If it is empty, this sweep is the last one.
    std::set<std::string> keys = {};
    // Until when a lost write may arrive. 0: none was lost, and all are in flight in this process.
    TimeUs lost_until = 0;
  };

  // A lost write may arrive for `horizon_us`. `folders`, `address` and `endpoint` say where the
  // marks lie and which store they are for, as in MarkFiles.
  LateWrites(const MarkFolders& folders, std::string_view address, TimeUs horizon_us, TimeUs now,
             std::string_view endpoint = "");
  // Deletes the files of writes that can no longer arrive, also for stores that are no longer used.
  static void RemoveExpiredFiles(const MarkFolders& folders, TimeUs now);

  // Call Begin before a write is sent, and End when it has succeeded or was given up.
  void Begin(const Write& write);
  // One attempt of the write was sent, and will get no answer. Call it between Begin and End. Other
  // processes learn of it at the next UpdateMarks.
  void NoteLost(const Write& write, TimeUs now);
  void End(const Write& write);
  // The process ends, so the writes in flight are lost. Fails if a mark cannot be written.
  Status Abandon(TimeUs now);

  // Returns the writes that may follow a sweep that begins now. The writes in flight go into the
  // mark until they have ended, because this process may be killed before that.
  Expected BeginSweep(const BlockHash& root, TimeUs now);
  // Writes the marks that have changed. Once a second, it also forgets the writes that can no
  // longer arrive, and restores marks that are missing. Call it regularly.
  void UpdateMarks(TimeUs now);

 private:
  using Arrivals = std::set<std::pair<TimeUs, std::string>>;  // Until when, and the key.
  struct Entry {
    std::multiset<std::string> in_flight;  // The keys of this process's running writes.
    TimeUs in_flight_until = 0;            // Their time in the mark; 0: they are not in it.
    std::map<std::string, TimeUs> lost;    // Until when each key may arrive.
    Arrivals marked;                       // The lines that this process has put into the mark.
    bool has_mark = false;
  };

  static Arrivals ArrivalsIn(const MarkFiles::Mark& mark);
  Arrivals UpdateMark(const BlockHash& root, TimeUs now);

  const MarkFiles files_;
  const TimeUs horizon_us_;
  std::map<BlockHash, Entry> entries_;  // By root.
  std::set<BlockHash> changed_roots_;   // Their marks must be written again.
  TimeUs expire_at_ = 0;                // When UpdateMarks next looks at all marks.
  Status put_status_;                   // The first failure to write a mark. Abandon resets it.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_LATE_WRITES_H_
