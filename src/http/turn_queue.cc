#include "http/turn_queue.h"

#include <algorithm>
#include <map>
#include <utility>

#include "base/check.h"

namespace kvasir {

void TurnQueue::Join(const void* member, size_t group, std::function<void()> start) {
  {
    MutexLock lock(mutex_);
    // A group's n-th member goes before the first waiting one that is a later one in its own group.
    const auto round = std::ranges::count(entries_, group, &Entry::group);
    std::map<size_t, ptrdiff_t> counts;
    size_t at = 0;
    for (; at < entries_.size(); ++at) {
      if (counts[entries_[at].group]++ > round && at >= places_ && counts[group] == round) break;
    }
    const auto place = entries_.begin() + static_cast<ptrdiff_t>(at);
    Entry& entry = *entries_.insert(place, {member, group, nullptr});
    if (at >= places_) std::swap(entry.start, start);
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
