#include "http/turn_queue.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace kvasir {

void TurnQueue::Join(const void* member, std::function<void()> start) {
  {
    MutexLock lock(mutex_);
    entries_.push_back({member, nullptr});
    if (entries_.size() > places_) std::swap(entries_.back().start, start);
  }
  if (start) start();
}

void TurnQueue::Leave(const void* member) {
  std::function<void()> start;
  {
    MutexLock lock(mutex_);
    const auto found = std::find_if(entries_.begin(), entries_.end(), [member](const Entry& entry) {
      return entry.member == member;
    });
    KV_CHECK(found != entries_.end());
    entries_.erase(found);
    if (entries_.size() >= places_) std::swap(entries_[places_ - 1].start, start);
  }
  if (start) start();
}

}  // namespace kvasir
