// QueueOrder: which waiting choice is next in line.
//
// - Between keys, and between the clients of a key, Turns decides.
// - A client's choices go by precedence. Waiting improves the priority by one per ageing_us, up to
//   that client's best.
//
// Thread: engine thread. Nothing allocates.
#ifndef KVASIR_ENGINE_SCHEDULER_QUEUE_ORDER_H_
#define KVASIR_ENGINE_SCHEDULER_QUEUE_ORDER_H_

#include <cstdint>

#include "base/clock.h"
#include "engine/scheduler/choice_lists.h"
#include "engine/scheduler/turns.h"

namespace kvasir {

class QueueOrder {
 public:
  // The references must outlive it.
  QueueOrder(const ChoiceLists& lists, const Turns& turns, TimeUs ageing_us);

  // The first of the queued choices that have no reason to wait; nullptr if there is none. O(queue).
  Choice* Next(TimeUs now);
  // The choice's priority after ageing. REQUIRES: Next has seen the choice.
  int64_t PriorityOf(const Choice& choice, TimeUs now) const;

 private:
  void FindBestPriorities();

  const ChoiceLists& lists_;
  const Turns& turns_;
  const TimeUs ageing_us_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_QUEUE_ORDER_H_
