// QueueBound: whether a model's queue takes another request.
//
// New chats may fill the places. The next turns of begun chats have further ones, so a full server
// refuses new chats first. Flex requests have places of their own. FairShare divides each.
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
  // A job's rows always have a queue. A row that is refused goes to another server, which must then
  // compute its document again.
  static constexpr uint32_t kMinFlexQueue = 64;

  struct Limits {
    uint32_t max_batch = 0;
    uint32_t max_queue = UINT32_MAX;
    uint32_t min_further_places = 0;  // Next turns have max_batch further places, or so many.
    // A new chat then overfills the places only if others have more than their share. Otherwise
    // nothing would be refused if each user has a key.
    bool has_speed_goal = false;
    bool is_paused = false;  // For a new chat, the places count as full unless all are free.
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
        is_next_turn_(request.is_next_turn),
        has_speed_goal_(limits.has_speed_goal),
        is_paused_(limits.is_paused && !request.is_next_turn),
        further_places_(std::max(limits.max_batch, limits.min_further_places)),
        places_(size_t{limits.max_batch} +
                std::max(limits.max_queue, request.is_flex ? kMinFlexQueue : 0) +
                (request.is_next_turn ? further_places_ : 0)),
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
    if (taken_ + places <= places_ && (!is_paused_ || taken_ == 0)) return true;
    // A goal's places can fall below the new chats that were accepted. That must break off no chat.
    if (has_speed_goal_ && is_next_turn_ && next_turns_ + places <= further_places_) return true;
    // A single place is divided like two. Otherwise the key that retries fastest would keep it.
    const bool needs_surplus = has_speed_goal_ && !is_next_turn_;
    if (needs_surplus && !share_.IsOwedPlaceOf(std::max<size_t>(places_, 2))) return false;
    return share_.IsBelowShareOf(places_, std::min(next_turns_, further_places_));
  }

 private:
  const bool is_flex_;
  const bool is_next_turn_;
  const bool has_speed_goal_;
  const bool is_paused_;
  const size_t further_places_;
  const size_t places_;
  FairShare share_;
  size_t taken_ = 0;
  size_t next_turns_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_QUEUE_BOUND_H_
