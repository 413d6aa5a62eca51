// QueueBound: whether a model's queue takes another request.
//
// New chats may fill the places. The next turns of begun chats have further ones, so a full server
// refuses new chats first. Flex requests have as many places of their own. FairShare divides each.
// Thread: one.
#ifndef KVASIR_BASE_QUEUE_BOUND_H_
#define KVASIR_BASE_QUEUE_BOUND_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>

#include "base/fair_share.h"

namespace kvasir {

class QueueBound {
 public:
  struct Limits {
    uint32_t max_batch = 0;
    uint32_t max_queue = UINT32_MAX;
  };
  struct Request {
    uint32_t tenant = 0;
    uint64_t client = 0;
    bool is_flex = false;
    bool is_next_turn = false;
  };

  // For this new request.
  QueueBound(const Limits& limits, const Request& request)
      : is_flex_(request.is_flex),
        max_batch_(limits.max_batch),
        places_(size_t{limits.max_batch} + limits.max_queue +
                (request.is_next_turn ? limits.max_batch : 0)),
        share_(request.tenant, request.client) {}

  // Counts the places of an accepted request. Returns whether it competes with the new one.
  bool Add(const Request& other, size_t places) {
    if (other.is_flex != is_flex_) return false;
    share_.Add(other.tenant, other.client, places);
    taken_ += places;
    if (other.is_next_turn) next_turns_ += places;
    return true;
  }

  size_t taken() const { return taken_; }
  bool HasRoomFor(size_t places) const {
    return taken_ + places <= places_ ||
           share_.IsBelowShareOf(places_, std::min(next_turns_, max_batch_));
  }

 private:
  const bool is_flex_;
  const size_t max_batch_;
  const size_t places_;
  FairShare share_;
  size_t taken_ = 0;
  size_t next_turns_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_QUEUE_BOUND_H_
