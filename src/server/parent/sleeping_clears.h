// SleepingClears: finishes the clears that a parent's sleeping models have left pending.
//
// Pending clears are files (store/mark_files.h). They are looked for at the start, when a model falls
// asleep, after a clear of a sleeping one, and every few seconds for those of other servers. While there
// are any, a process without a model works on them (kv_eraser.h).
// Models that have the same stores share that process.
// The files are counted on another thread, which also tells /health if their disk is absent.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_SERVER_PARENT_SLEEPING_CLEARS_H_
#define KVASIR_SERVER_PARENT_SLEEPING_CLEARS_H_

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "base/replaceable.h"
#include "io/disk_calls.h"
#include "route/children/model_host.h"
#include "server/parent_link.h"

namespace kvasir {

class SleepingClears {
 public:
  // Another process may have left clears for this model's stores.
  void LookAgain(uint32_t engine) { looked_at_.erase(engine); }
  void OnTime(ModelHost& host);

 private:
  struct Count {
    size_t clears = 0;
    bool is_unmounted = false;
    TimeUs took_us = 0;
  };
  struct Disk {
    // The loop waits so briefly for a count, and otherwise takes it in a later turn.
    DiskCalls calls{/*patience_us=*/100'000};
    bool is_unmounted = false;  // At the last count.
  };
  struct Finishing {
    uint32_t engine = 0;  // The metric counts the clears for this model.
    ParentLink link;
    Disk* disk = nullptr;
    std::optional<Replaceable<Count>> counting = {};  // Its version is 0 while the count runs.
    std::unique_ptr<ChildProcess> process = nullptr;
    TimeUs due_at = 0;
    bool is_done = false;        // It only watches for new marks.
    size_t left_count = 0;       // The marks that were there then, which are for other stores.
    bool has_seen_more = false;  // At the last look.
  };

  void Look(ModelHost& host, uint32_t engine);
  static std::optional<Count> TakeCount(Finishing& finishing);
  std::string DiskProblem() const;
  static void Watch(Finishing& finishing);
  static void Tend(ModelHost& host, Finishing& finishing);

  std::set<uint32_t> looked_at_;                // Since they fell asleep.
  std::map<std::string, Disk> disks_;           // By directory.
  std::map<std::string, Finishing> finishing_;  // By their stores.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_SLEEPING_CLEARS_H_
