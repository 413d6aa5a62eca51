#include "request/clear_generation.h"

namespace kvasir {

ClearGeneration ClearGenerations::Note(const BlockHash& root) {
  MutexLock lock(mutex_);
  // Sweeping only when the table has doubled keeps the mean cost constant.
  if (roots_.size() > 2 * swept_count_ + 16) {
    std::erase_if(roots_, [](const auto& entry) { return entry.second.expired(); });
    swept_count_ = roots_.size();
  }
  std::weak_ptr<std::atomic<bool>>& current = roots_[root];
  ClearGeneration generation;
  generation.has_ended_ = current.lock();
  if (!generation.is_noted())
    current = generation.has_ended_ = std::make_shared<std::atomic<bool>>();
  return generation;
}

void ClearGenerations::End(const BlockHash& root) {
  MutexLock lock(mutex_);
  const auto entry = roots_.extract(root);
  if (entry.empty()) return;
  if (const auto has_ended = entry.mapped().lock()) has_ended->store(true);
}

}  // namespace kvasir
