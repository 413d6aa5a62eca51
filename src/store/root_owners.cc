#include "store/root_owners.h"

namespace kvasir {

std::optional<BlockHash> RootOwners::Add(const BlockHash& root, const BlockHash& owner) {
  MutexLock lock(mutex_);
  Erase(root);
  by_root_[root] = by_age_.emplace(by_age_.end(), owner, root);
  by_owner_.emplace(owner, root);
  if (by_age_.size() <= kMaxCount) return std::nullopt;
  const BlockHash oldest = by_age_.front().second;
  Erase(oldest);
  return oldest;
}

void RootOwners::Erase(const BlockHash& root) {
  const auto found = by_root_.find(root);
  if (found == by_root_.end()) return;
  by_owner_.erase(*found->second);
  by_age_.erase(found->second);
  by_root_.erase(found);
}

std::optional<BlockHash> RootOwners::OwnerOf(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto found = by_root_.find(root);
  if (found == by_root_.end()) return std::nullopt;
  return found->second->first;
}

std::vector<BlockHash> RootOwners::RootsOf(const BlockHash& owner) const {
  MutexLock lock(mutex_);
  std::vector<BlockHash> roots;
  for (auto pair = by_owner_.lower_bound({owner, {}});
       pair != by_owner_.end() && pair->first == owner; ++pair) {
    roots.push_back(pair->second);
  }
  return roots;
}

}  // namespace kvasir
