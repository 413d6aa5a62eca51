#include "http/memory_budget.h"

#include <algorithm>

namespace kvasir {

void MemoryBudget::GrowTo(size_t bytes) {
  MutexLock lock(mutex_);
  bytes_ = std::max(bytes_.load(), bytes);
}

size_t MemoryBudget::used_bytes() const {
  MutexLock lock(mutex_);
  return used_bytes_;
}

bool MemoryBudget::Resize(Share* share, size_t bytes, TimeUs now) {
  if (bytes > max_share_bytes()) return false;
  // Copies, because a victim may be destroyed as soon as the lock is released.
  std::vector<std::function<void()>> evictions;
  {
    MutexLock lock(mutex_);
    const size_t wanted = 2 * (bytes - std::min(bytes, share->bytes_.load()));
    if (wanted > bytes_ - used_bytes_) {
      for (Share* victim : Victims(share, wanted, now)) {
        Set(victim, 0);
        evictions.push_back(victim->evict_);
      }
      if (evictions.empty()) return false;
    }
    Set(share, bytes);
  }
  for (const std::function<void()>& evict : evictions) evict();
  return true;
}

std::vector<MemoryBudget::Share*> MemoryBudget::Victims(const Share* asker, size_t wanted,
                                                        TimeUs now) const {
  std::vector<Share*> victims;
  for (Share* share : shares_) {
    if (share != asker && share->lags_at() <= now) victims.push_back(share);
  }
  std::stable_sort(victims.begin(), victims.end(), [](const Share* a, const Share* b) {
    return a->bytes_.load() > b->bytes_.load();
  });
  size_t free = bytes_ - used_bytes_;
  size_t count = 0;
  while (free < wanted && count < victims.size()) free += victims[count++]->bytes_.load();
  victims.resize(free < wanted ? 0 : count);
  return victims;
}

void MemoryBudget::Set(Share* share, size_t bytes) {
  const size_t before = share->bytes_.exchange(bytes);
  used_bytes_ = used_bytes_ - before + bytes;
  if (before == 0 && bytes > 0) shares_.push_back(share);
  if (before > 0 && bytes == 0) std::erase(shares_, share);
}

}  // namespace kvasir
