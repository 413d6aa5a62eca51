// LateWrites: the writes of the servers that share its marks, which may still reach a store.
//
// A write that has ended without an answer can lie in a proxy or in the store's queue, and arrive
// after a clear. So a sweep is final only if it begins when no write is in flight, and `horizon_us`
// have passed since the last one was lost. Marks of the kind "late" tell that to other processes.
// Each of their details is the time until which a write may arrive, a space, and its key.
// Thread: one at a time. Roots are as the store sees them, and all times are Unix times.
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

// Stands for keys that are unknown, and so for all under a root.
inline constexpr const char* kAnyStoreKey = "*";

class LateWrites {
 public:
  static constexpr size_t kMaxLostKeys = 4096;  // Under one root. Further ones become unknown.

  struct Write {
    std::vector<BlockHash> roots;  // Its root, and the owners of that root.
    std::string key;               // What it creates in the store.
  };
  // The writes that may follow a sweep.
  struct Expected {
    std::set<std::string> keys = {};
    TimeUs lost_until = 0;  // 0: all of them are in flight in this process.
  };

  // `folders`, `address` and `endpoint` are as for MarkFiles.
  LateWrites(const MarkFolders& folders, std::string_view address, TimeUs horizon_us, TimeUs now,
             std::string_view endpoint = "");
  // Deletes the files of writes that can no longer arrive, also for stores that are no longer used.
  static void RemoveExpiredFiles(const MarkFolders& folders, TimeUs now);

  void Begin(const Write& write);
  // An attempt of a write that has begun was sent, and will get no answer.
  void NoteLost(const Write& write, TimeUs now);
  void End(const Write& write);
  // The process ends, so the writes in flight are lost. Fails if a mark cannot be written.
  Status Abandon(TimeUs now);

  // What may follow a sweep that begins now. Other processes count the writes in flight as lost until
  // they have ended, because this one may be killed.
  Expected BeginSweep(const BlockHash& root, TimeUs now);
  // Writes the marks that have changed. Once a second, it also forgets the writes that can no longer
  // arrive, and restores marks that are missing.
  void UpdateMarks(TimeUs now);

 private:
  using Arrivals = std::set<std::pair<TimeUs, std::string>>;  // Until when, and the key.
  struct Entry {
    std::multiset<std::string> in_flight;
    TimeUs in_flight_until = 0;          // 0: those writes are not in the mark.
    std::map<std::string, TimeUs> lost;  // Until when each key may arrive.
    Arrivals marked;                     // This process's part of the mark.
    bool has_mark = false;
  };

  static Arrivals ArrivalsIn(const MarkFiles::Mark& mark);
  Arrivals UpdateMark(const BlockHash& root, TimeUs now);

  const MarkFiles files_;
  const TimeUs horizon_us_;
  std::map<BlockHash, Entry> entries_;
  std::set<BlockHash> changed_roots_;
  TimeUs expire_at_ = 0;
  Status put_status_;  // The first failure to write a mark. Abandon resets it.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_LATE_WRITES_H_
