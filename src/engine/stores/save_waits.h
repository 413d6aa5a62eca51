// SaveWaits: holds back the ends of requests until the stores have their blocks and states
// (GenerateRequest::ends_when_saved).
//
// A request waits for all that was under way to the stores when it stopped. Each store works in
// order, so its own blocks are the last of these. A block that a store drops ends the wait too.
// The request's summary then says which stores have failed.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_SAVE_WAITS_H_
#define KVASIR_ENGINE_STORES_SAVE_WAITS_H_

#include <cstdint>
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/step_plan.h"
#include "engine/stores/store_saver.h"

namespace kvasir {

class SaveWaits {
 public:
  static constexpr TimeUs kMaxWaitUs = 5'000'000;

  // `saver` must outlive it.
  explicit SaveWaits(const StoreSaver& saver) : saver_(saver) {}

  // Holds the end until `deadline` at most. REQUIRES: all choices of the request have stopped.
  void Add(const ActiveRequest& request, const RequestEnded& ended, TimeUs deadline);
  // Adds the ends that are due to `outcome`. Returns how many of them have waited in vain.
  uint32_t Release(TimeUs now, StepOutcome* outcome);
  // The next Release holds nothing back.
  void GiveUp();

  bool empty() const { return waits_.empty(); }

 private:
  struct Wait {
    RequestEnded ended;
    BlockHash root;
    ClearGeneration generation;
    TimeUs admitted_at = 0;
    TimeUs deadline = 0;
    std::vector<CopyKey> unsaved;
  };

  const StoreSaver& saver_;
  std::vector<Wait> waits_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_SAVE_WAITS_H_
