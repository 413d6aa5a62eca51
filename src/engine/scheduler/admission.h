// Admission: which choices run and which wait. It has the queue and the places in the batch, and
// opens and closes their sequences in the cache.
//
// The rules (docs/dev/SCHEDULING.md has the reasons):
//
// - A client's choices are admitted by priority (lower first), and then by arrival. Waiting improves
//   the priority by one per ageing_us, up to that client's best. A choice that was admitted by ageing
//   keeps the better rank. Between keys, and between the clients of a key, Turns decides.
// - A choice whose next block is in flight for another one waits for that block. It holds no memory
//   meanwhile, and others may overtake it. With recurrent layers it asks the other one for a
//   checkpoint after the last block that both have, and waits for that.
// - A choice whose KV a store has waits while it is loaded, if that is expected to be faster than
//   computing it (engine/stores/store_loader.h). After a hole in that KV, it returns to the queue.
// - A choice that does not fit the KV memory holds up those behind it. It asks the stores when it
//   fits, because blocks that it loaded earlier would be evicted again. The others wait for that too.
// - A new request preempts its own client's choices of worse priority. What a preempted choice
//   computed stays cached, and it returns to its old place in the queue.
// - A choice gives way to another key only if that loses no KV. For a place it is suspended. Otherwise
//   it is preempted at a block border, once a store has its blocks. Only for another key's first place
//   does it risk more: its partial block, and the eviction of KV that fits the memory.
// - If a running choice needs memory, the one that ranks last is preempted. Each key's best ranks
//   before the others of all keys.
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
#include "engine/scheduler/turns.h"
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

  // Whether new siblings may take the free places. Otherwise they go through the queue.
  bool allows_forks() const;

  std::span<Choice* const> running() const { return running_; }
  std::span<Choice* const> queued() const { return queue_; }  // In no particular order.
  // The end of the wait for more requests; kNever if there is no such wait.
  TimeUs wait_until() const { return running_.empty() ? wait_until_ : kNever; }

  // Stops the process at the first broken rule. For tests.
  void CheckInvariants() const;

 private:
  enum class Start : uint8_t { kDone, kNoPlace, kNoMemory, kWaitsForStores };
  enum class Need : uint8_t { kPlace, kMemory };

  bool is_full() const { return running_.size() >= options_.max_batch; }
  void FindBestPriorities();
  int64_t QueuePriority(const Choice& choice, TimeUs now) const;
  bool WaitsForMoreRequests(TimeUs now);
  bool WaitsForSaves(TimeUs now) const { return now < saves_until_ && saver_.saving(); }
  void PassOver(Choice& choice, Start failure);
  Choice* FirstInLine(TimeUs now);
  Choice* NextInLine(TimeUs now);
  bool WaitsForAnother(Choice& choice);
  uint32_t AwaitableBlock(const Choice& choice) const;
  bool MayLoad(const Choice& choice) const;
  bool WaitsForStores(Choice& choice, TimeUs now);
  void PostponeLoading(Choice& choice, TimeUs now);
  void InheritPriorities(TimeUs now);
  void RankRunning();
  Choice* WorstRunning() const;
  Choice* OwnVictimFor(const Choice& choice) const;
  bool PreemptOwn(const Choice& choice);
  Choice* OtherVictimFor(const Choice& choice) const;
  bool MayHoldAnotherSuspended(const Choice& choice) const;
  bool MaySuspendFor(const Choice& choice);
  void SuspendFor(const Choice& choice);
  bool MayFindPlace(const Choice& choice, TimeUs now);
  bool FindPlace(const Choice& choice, TimeUs now);
  bool MayPreemptFor(const Choice& choice, Choice& holder, Need need, TimeUs now);
  bool PreemptOther(const Choice& choice, Need need, TimeUs now);
  Start TryStart(Choice& choice, TimeUs now);
  Start Open(Choice& choice, TimeUs now);
  Start Prepare(Choice& choice, TimeUs now);
  void AddDemand(const Choice& choice, bool to_its_end);
  void ListOpenDemands(bool to_their_ends);
  bool FitsWithOthers(const Choice& choice, bool to_their_ends);
  void CountStart(Choice& choice, TimeUs now);
  void Run(Choice& choice, SequenceId id, int64_t rank);
  void PauseAfterHoles();
  void CountStores(Choice& choice, uint32_t reused, const StoreLoader::Result& loaded);
  void Dequeue(Choice& choice);
  void LeaveBatch(Choice& choice);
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
  std::vector<Choice*> suspended_;  // They are in queue_ too.
  std::vector<KvDemand> demands_;   // Scratch of AddDemand.
  Turns turns_;
  const Choice* blocked_ = nullptr;  // The first that has not fitted in the last round.
  TimeUs wait_until_ = kNever;
  TimeUs saves_until_ = 0;  // Until then, new choices must not evict what a preempted one has left.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_ADMISSION_H_
