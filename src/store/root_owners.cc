#include "store/root_owners.h"

#include <algorithm>

namespace kvasir {

std::optional<BlockHash> RootOwners::Add(const BlockHash& root, const BlockHash& owner,
                                         uint32_t tenant) {
  MutexLock lock(mutex_);
  Erase(root);
  std::list<Pair>& own = by_tenant_[tenant];
  by_root_[root] = {tenant, own.emplace(own.end(), owner, root)};
  by_owner_.emplace(owner, root);
  if (by_root_.size() <= kMaxCount) return std::nullopt;
  const auto largest =
      std::ranges::max_element(by_tenant_, {}, [](const auto& each) { return each.second.size(); });
  const BlockHash oldest = largest->second.front().second;
  Erase(oldest);
  return oldest;
}

void RootOwners::Erase(const BlockHash& root) {
  const auto found = by_root_.find(root);
  if (found == by_root_.end()) return;
  by_owner_.erase(*found->second.pair);
  by_tenant_[found->second.tenant].erase(found->second.pair);
  by_root_.erase(found);
}

std::optional<BlockHash> RootOwners::OwnerOf(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto found = by_root_.find(root);
  if (found == by_root_.end()) return std::nullopt;
  return found->second.pair->first;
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
