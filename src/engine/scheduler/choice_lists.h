// ChoiceLists: the choices in each state, and the one function that changes a choice's state.
//
// Invariant: the lists, the places of the parties and the blocks in flight of running choices follow
//            from the states.
// Thread:    engine thread. A steady step allocates nothing.
#ifndef KVASIR_ENGINE_SCHEDULER_CHOICE_LISTS_H_
#define KVASIR_ENGINE_SCHEDULER_CHOICE_LISTS_H_

#include <cstddef>
#include <span>
#include <vector>

#include "engine/scheduler/active_request.h"
#include "engine/scheduler/blocks_in_flight.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/scheduler/turns.h"
#include "kv/kv_cache.h"

namespace kvasir {

class ChoiceLists {
 public:
  // All references must outlive it.
  ChoiceLists(const SchedulerOptions& options, KvCache& kv, BlocksInFlight& in_flight,
              Turns& turns);

  // Stops the process if the transition is not allowed. Closes the choice's sequence if `to` has none.
  // REQUIRES: if `to` has one, choice.kv is open.
  void Move(Choice& choice, ChoiceState to);
  // Sorts running() by RanksBefore.
  void Rank();

  std::span<Choice* const> running() const { return running_; }  // IsInBatch.
  std::span<Choice* const> queued() const { return queue_; }     // IsInQueue, in no order.
  // These two are parts of queued(), the oldest first.
  std::span<Choice* const> loading() const { return loading_; }
  std::span<Choice* const> suspended() const { return suspended_; }
  size_t place_count() const { return running_.size() + loading_.size(); }

 private:
  template <typename KeyOf>
  void SortRunning(const KeyOf& key_of);

  KvCache& kv_;
  BlocksInFlight& in_flight_;
  Turns& turns_;
  std::vector<Choice*> queue_;
  std::vector<Choice*> running_;
  std::vector<Choice*> loading_;
  std::vector<Choice*> suspended_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_CHOICE_LISTS_H_
