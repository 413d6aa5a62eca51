// TurnQueue: lets a fixed number of members work at once, and the others wait. Groups take turns,
// and the members of a group go in the order in which they joined. Waiting takes no thread.
//
// Invariant: the first `places` members have been told to start.
// Thread:    any.
#ifndef KVASIR_HTTP_TURN_QUEUE_H_
#define KVASIR_HTTP_TURN_QUEUE_H_

#include <cstddef>
#include <deque>
#include <functional>

#include "base/mutex.h"

namespace kvasir {

class TurnQueue {
 public:
  explicit TurnQueue(size_t places) : places_(places) {}

  // Calls `start` when it is the turn of `member`: at once, or from another member's Leave.
  // REQUIRES: `member` is not in the queue.
  void Join(const void* member, size_t group, std::function<void()> start) KV_EXCLUDES(mutex_);

  // Ends the turn of `member`, or its waiting. REQUIRES: `member` is in the queue.
  void Leave(const void* member) KV_EXCLUDES(mutex_);

 private:
  struct Entry {
    const void* member;
    size_t group;
    std::function<void()> start;  // Empty once it has been called.
  };

  const size_t places_;
  Mutex mutex_;
  std::deque<Entry> entries_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_TURN_QUEUE_H_
