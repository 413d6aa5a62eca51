// LateWrites: the roots under which a write of this server may still reach a store.
//
// A write that has ended without an answer can lie in a proxy or in the store's queue, and arrive
// after a clear. So a sweep is final only if it begins when no write is in flight, and `horizon_us`
// have passed since the last one was lost. Files of the kind "late" keep that across a restart.
// Thread: one at a time. Roots are as the store sees them, and all times are Unix times.
#ifndef KVASIR_STORE_LATE_WRITES_H_
#define KVASIR_STORE_LATE_WRITES_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"
#include "store/mark_files.h"

namespace kvasir {

class LateWrites {
 public:
  using Roots = std::vector<BlockHash>;  // A write's root, and the owners of that root.
  enum class State : uint8_t { kNone, kInFlight, kLost };

  // `directory` is as for MarkFiles.
  LateWrites(const std::string& directory, std::string_view address, TimeUs horizon_us, TimeUs now);
  // Deletes the files of writes that can no longer arrive, also for stores that are no longer used.
  static void RemoveExpiredFiles(const std::string& directory, TimeUs now);

  void Begin(const Roots& roots);
  // An attempt of a write that has begun was sent, and will get no answer.
  void NoteLost(const Roots& roots, TimeUs now);
  void End(const Roots& roots);
  // The process ends, so the writes in flight are lost.
  void Abandon(TimeUs now);

  // What may follow a sweep that begins now. If this process is killed before the writes in flight
  // have ended, the next one counts them as lost.
  State BeginSweep(const BlockHash& root, TimeUs now);
  // Until when a lost write under the root may arrive; 0 if none was lost.
  TimeUs LostUntil(const BlockHash& root) const;
  // Forgets the writes that can no longer arrive.
  void Expire(TimeUs now);

 private:
  struct Entry {
    size_t in_flight = 0;
    TimeUs lost_until = 0;
    TimeUs marked_until = 0;  // The time of its file; 0: it has none.
  };

  void Mark(const BlockHash& root, Entry& entry, TimeUs now);

  const MarkFiles files_;
  const TimeUs horizon_us_;
  std::map<BlockHash, Entry> entries_;
  TimeUs expire_at_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_LATE_WRITES_H_
