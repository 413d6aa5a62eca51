// Admission: which choices run and which wait. It has the queue and the places in the batch, and
// opens and closes their sequences in the cache.
//
// The rules (docs/dev/SCHEDULING.md has the reasons):
//
// - Choices are admitted by priority (lower first), then by the fewest running sequences of their
//   tenant and then of their client, then by arrival.
//   Waiting improves the priority by one per ageing_us, up to the best
//   that waits or runs. A choice that was admitted by ageing keeps the better rank.
// - A choice whose next block is in flight for another one waits for that block. It holds no memory
//   meanwhile, and others may overtake it. With recurrent layers it asks the other one for a
//   checkpoint after the last block that both have, and waits for that.
// - A choice whose KV a store has waits while it is loaded, if that is expected to be faster than
//   computing it (engine/stores/store_loader.h). After a hole in that KV, it returns to the queue.
// - A choice that does not fit the KV memory holds up those behind it. It asks the stores when it
//   fits, because blocks that it loaded earlier would be evicted again. The others wait for that too.
// - If a place or memory is missing, the running choice that ranks last is preempted. A new request
//   preempts only choices of worse priority. What a preempted choice computed stays cached, and it
//   returns to its old place in the queue.
//
// Thread: engine thread.
#ifndef KVASIR_ENGINE_SCHEDULER_ADMISSION_H_
#define KVASIR_ENGINE_SCHEDULER_ADMISSION_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/blocks_in_flight.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/stores/store_loader.h"
#include "engine/stores/store_saver.h"
#include "kv/kv_cache.h"
#include "request/scheduler_counters.h"

namespace kvasir {

// The order of running choices. The last one is preempted first.
bool RanksBefore(const Choice& a, const Choice& b);

class Admission {
 public:
  // All references must outlive it.
  Admission(const SchedulerOptions& options, KvCache& kv, BlocksInFlight& in_flight,
            StoreLoader& loader, StoreSaver& saver, SchedulerCounters& counters);

  void Enqueue(Choice& choice);
  // Starts the queued choices that can run now, and sorts running() by rank.
  void Admit(TimeUs now);
  // Starts `sibling` with the computed tokens of `stem`. False if the cache has no sequence for it.
  // REQUIRES: the batch has a place.
  bool Fork(const Choice& stem, Choice& sibling, std::vector<KvCopy>* copies);
  // Frees some memory for a running choice: that of a load, or of a choice that ranks after it and
  // has no rows in the plan. False if there is neither. Entries of running() before it stay.
  bool FreeMemoryFor(const Choice& choice, TimeUs now);
  // Whether the KV memory lets all running choices finish their prompts in steps of `rows` rows.
  bool FitsStepsOf(uint32_t rows);
  // Takes a choice out of the queue or the batch for good.
  void Finish(Choice& choice, TimeUs now);

  std::span<Choice* const> running() const { return running_; }
  std::span<Choice* const> queued() const { return queue_; }  // In no particular order.
  // The end of the wait for more requests; kNever if there is no such wait.
  TimeUs wait_until() const { return running_.empty() ? wait_until_ : kNever; }

  // Stops the process at the first broken rule. For tests.
  void CheckInvariants() const;

 private:
  int64_t BestPriority() const;
  int64_t QueuePriority(const Choice& choice, TimeUs now, int64_t best) const;
  bool WaitsForMoreRequests(TimeUs now);
  ptrdiff_t CountRunningOfClient(const GenerateRequest& want) const;
  Choice* NextInLine(TimeUs now);
  bool WaitsForAnother(Choice& choice);
  uint32_t AwaitableBlock(const Choice& choice) const;
  bool MayLoad(const Choice& choice) const;
  bool WaitsForStores(Choice& choice, TimeUs now);
  void PostponeLoading(Choice& choice, TimeUs now);
  void InheritPriorities(TimeUs now);
  Choice* WorstRunning() const;
  Choice* VictimFor(const Choice& choice) const;
  bool TryStart(Choice& choice, TimeUs now);
  bool FitsNow();
  void CountStart(Choice& choice, TimeUs now);
  void Run(Choice& choice, SequenceId id, int64_t rank);
  void PauseAfterHoles();
  void CountStores(Choice& choice, uint32_t reused, const StoreLoader::Result& loaded);
  void StopRunning(Choice& choice);
  void Preempt(Choice& choice);

  const SchedulerOptions options_;
  KvCache& kv_;
  BlocksInFlight& in_flight_;
  StoreLoader& loader_;
  StoreSaver& saver_;
  SchedulerCounters& counters_;
  std::vector<Choice*> queue_;
  std::vector<Choice*> running_;
  std::vector<uint32_t> tenant_running_;  // [tenant]
  std::vector<KvDemand> demands_;         // Scratch of FitsStepsOf.
  TimeUs wait_until_ = kNever;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_ADMISSION_H_
