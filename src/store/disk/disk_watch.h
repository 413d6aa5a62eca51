// DiskWatch: notices that a disk hangs, as a hard NFS mount does when its server is gone.
//
// The threads of a DiskStore work in steps of a few calls to the file system, such as those for one
// file. The disk hangs if one step lasts for kHangTurns turns. A slow disk still ends its steps,
// however long the whole listing or eviction takes. The watch counts turns instead of reading a
// clock, so a process that was suspended does not blame its disk.
// Thread: any. No method waits for the file system.
#ifndef KVASIR_STORE_DISK_DISK_WATCH_H_
#define KVASIR_STORE_DISK_DISK_WATCH_H_

#include <atomic>
#include <chrono>
#include <cstdint>
#include <vector>

#include "base/mutex.h"

namespace kvasir {

class DiskWatch {
 public:
  static constexpr std::chrono::seconds kTurn{1};
  static constexpr int kHangTurns = 30;

  // While it lives, the thread that has created it is watched. That thread begins at rest.
  class Thread {
   public:
    explicit Thread(DiskWatch& watch);
    ~Thread();
    Thread(const Thread&) = delete;
    Thread& operator=(const Thread&) = delete;

   private:
    DiskWatch& watch_;
    std::atomic<int64_t> step_turns_;  // How long its step has lasted. Negative at rest.
  };

  // The calling thread ends its step, and begins the next one.
  // This and Rest do nothing on a thread that is not watched.
  static void BeginStep();
  // Until its next step, the calling thread waits for work or for another thread.
  static void Rest();

  // Is called once in each kTurn, by a thread that never uses the disk.
  void CountTurn();
  bool hangs() const;

 private:
  mutable Mutex mutex_;
  std::vector<std::atomic<int64_t>*> step_turns_ KV_GUARDED_BY(mutex_);  // One for each Thread.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_WATCH_H_
