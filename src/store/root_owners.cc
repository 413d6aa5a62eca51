#include "store/root_owners.h"

#include <algorithm>
#include <span>

#include "base/status.h"

namespace kvasir {

BlockHash OwnerInModel(const std::string& salt, std::string_view model) {
  const std::string text = fmt::format("kvasir owner {} {}{}", model.size(), model, salt);
  return DigestOf(std::as_bytes(std::span(text)));
}

// No salt of a request begins with these letters.
BlockHash OwnerInFormat(const std::string& salt, const RootOfSalt& root) {
  return root("owner " + salt);
}

std::optional<BlockHash> RootOwners::Add(const BlockHash& root, const BlockHash& owner,
                                         uint32_t tenant) {
  MutexLock lock(mutex_);
  const auto [found, is_new] = by_root_.try_emplace(root);
  Place& place = found->second;
  if (!is_new) by_tenant_[place.tenant].erase(place.position);
  std::list<BlockHash>& own = by_tenant_[tenant];
  place.tenant = tenant;
  place.position = own.insert(own.end(), root);
  if (by_owner_.emplace(owner, root).second) place.owners.push_back(owner);
  if (place.owners.size() > kMaxOwnersOfRoot) {
    by_owner_.erase({place.owners.front(), root});
    place.owners.erase(place.owners.begin());
  }
  if (by_root_.size() <= kMaxCount) return std::nullopt;
  const auto largest =
      std::ranges::max_element(by_tenant_, {}, [](const auto& each) { return each.second.size(); });
  const BlockHash oldest = largest->second.front();
  Erase(oldest);
  return oldest;
}

// A storage node of 0.5.0 keeps in memory only the owner that it was told last.
std::optional<BlockHash> RootOwners::AddClient(const BlockHash& root, const std::string& salt,
                                               std::string_view model,
                                               const RootOfSalt& root_of_salt, uint32_t tenant) {
  std::optional<BlockHash> forgotten;
  for (const BlockHash& owner :
       {OwnerInModel(salt, ""), OwnerInModel(salt, model), OwnerInFormat(salt, root_of_salt)}) {
    if (const std::optional<BlockHash> oldest = Add(root, owner, tenant)) forgotten = oldest;
  }
  return forgotten;
}

void RootOwners::Erase(const BlockHash& root) {
  const auto found = by_root_.find(root);
  for (const BlockHash& owner : found->second.owners) by_owner_.erase({owner, root});
  by_tenant_[found->second.tenant].erase(found->second.position);
  by_root_.erase(found);
}

std::vector<BlockHash> RootOwners::OwnersOf(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto found = by_root_.find(root);
  return found == by_root_.end() ? std::vector<BlockHash>() : found->second.owners;
}

BlockHash RootOwners::ClientOf(const BlockHash& root) const {
  const std::vector<BlockHash> owners = OwnersOf(root);
  return owners.empty() ? root : owners.front();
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
