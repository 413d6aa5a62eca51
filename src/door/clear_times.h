// ClearTimes: a file with the times of the clears that a server has got, so that after a restart it can
// tell which of a router's abandoned answers may continue.
//
// The file is kSlotCount + 1 Unix times in microseconds, of 8 bytes each. The first says since when it
// is complete. Each other one is the last clear of the scopes that hash to it. So the file never grows,
// names no key, and servers can share it. A collision only makes an answer start afresh.
//
// Invariant: a file that may have missed a clear is deleted, or is not trusted.
// Thread:    any. A disk that hangs holds up the callers once, for a second (io/disk_calls.h).
#ifndef KVASIR_DOOR_CLEAR_TIMES_H_
#define KVASIR_DOOR_CLEAR_TIMES_H_

#include <cstddef>
#include <memory>
#include <string>

#include "base/clock.h"
#include "kv/block_hash.h"

namespace kvasir {

class DiskCalls;

class ClearTimes {
 public:
  static constexpr size_t kSlotCount = 4096;

  // With an empty path there is no file.
  explicit ClearTimes(std::string path = "");

  // Does nothing if the file exists.
  void Create(TimeUs complete_since) const;
  // Does nothing if it does not.
  void Note(const BlockHash& scope, TimeUs at) const;
  // The time after which the scope has certainly not been cleared; kNever if there is none.
  TimeUs UnclearedSince(const BlockHash& scope) const;

 private:
  std::string path_;
  std::shared_ptr<DiskCalls> calls_;
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_CLEAR_TIMES_H_
