#include "store/root_owners.h"

#include <algorithm>
#include <iterator>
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

BlockHash OwnerOfSalt(const std::string& salt, std::string_view model) {
  return DigestOfText(fmt::format("kvasir salt {} {}{}", model.size(), model, salt));
}

std::optional<BlockHash> RootOwners::Add(const BlockHash& root, const BlockHash& owner,
                                         uint32_t tenant) {
  MutexLock lock(mutex_);
  // The root becomes the newest of its tenant, and so the last to be forgotten.
  const auto [found, is_new] = by_root_.try_emplace(root);
  Entry& entry = found->second;
  if (!is_new) by_tenant_[entry.tenant].erase(entry.position);
  std::list<BlockHash>& own = by_tenant_[tenant];
  entry.tenant = tenant;
  entry.position = own.insert(own.end(), root);

  // The owner is noted with the root's blocks from now on, also if it has been a further owner.
  const bool was_further = entry.further_owners.erase(owner) > 0;
  if (was_further) --further_count_;
  const bool is_new_owner = by_owner_.emplace(owner, root).second;
  if (is_new_owner || was_further) entry.owners.push_back(owner);

  // At most one limit is exceeded: only a known root can have too many owners, and only a new root
  // can overfill the table.
  if (entry.owners.size() > kMaxOwnersOfRoot) {
    const BlockHash displaced = entry.owners.front();
    entry.owners.erase(entry.owners.begin());
    return AddFurther(root, entry, displaced);
  }
  if (by_root_.size() <= kMaxCount) return std::nullopt;
  // The largest tenant pays, so that one key's many salts displace no roots of the others.
  const auto largest =
      std::ranges::max_element(by_tenant_, {}, [](const auto& each) { return each.second.size(); });
  const BlockHash oldest = largest->second.front();
  Erase(oldest);
  return oldest;
}

std::optional<BlockHash> RootOwners::AddClient(const Origin& origin, const RootOfSalt& root_of_salt,
                                               uint32_t tenant) {
  const auto& [salt, client, model] = origin;
  const BlockHash root = root_of_salt(salt);
  std::optional<BlockHash> forgotten;
  for (const BlockHash& owner :
       {OwnerInModel(client, ""), OwnerInModel(client, model), OwnerInFormat(client, root_of_salt),
        OwnerOfSalt(salt, ""), OwnerOfSalt(salt, model)}) {
    if (const std::optional<BlockHash> oldest = Add(root, owner, tenant)) forgotten = oldest;
  }
  return forgotten;
}

std::optional<BlockHash> RootOwners::AddMember(const BlockHash& key_group,
                                               const BlockHash& member) {
  MutexLock lock(mutex_);
  const auto found = by_root_.find(key_group);
  if (found == by_root_.end()) return std::nullopt;  // Another thread has just displaced it.
  return AddFurther(key_group, found->second, member);
}

std::optional<BlockHash> RootOwners::AddFurther(const BlockHash& root, Entry& entry,
                                                const BlockHash& owner) {
  by_owner_.emplace(owner, root);
  const bool is_new = entry.further_owners.insert(owner).second;
  if (is_new) ++further_count_;
  if (further_count_ <= kMaxCount) return std::nullopt;
  Erase(root);
  return root;
}

void RootOwners::ForgetMembers(const BlockHash& root) {
  MutexLock lock(mutex_);
  const auto found = by_root_.find(root);
  if (found != by_root_.end()) EraseFurther(root, found->second);
}

void RootOwners::EraseFurther(const BlockHash& root, Entry& entry) {
  further_count_ -= entry.further_owners.size();
  for (const BlockHash& owner : std::exchange(entry.further_owners, {}))
    by_owner_.erase({owner, root});
}

void RootOwners::Erase(const BlockHash& root) {
  const auto found = by_root_.find(root);
  EraseFurther(root, found->second);
  for (const BlockHash& owner : found->second.owners) by_owner_.erase({owner, root});
  by_tenant_[found->second.tenant].erase(found->second.position);
  by_root_.erase(found);
}

// The root's own come last, so that a node with room for only a few keeps those.
std::vector<BlockHash> RootOwners::OwnersOf(const BlockHash& root,
                                            const std::optional<BlockHash>& member) const {
  std::vector<BlockHash> owners = member.has_value() ? OwnersOf(*member) : std::vector<BlockHash>();
  MutexLock lock(mutex_);
  const auto found = by_root_.find(root);
  if (found != by_root_.end()) std::ranges::copy(found->second.owners, std::back_inserter(owners));
  return owners;
}

std::vector<BlockHash> RootOwners::AllOwnersOf(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto found = by_root_.find(root);
  if (found == by_root_.end()) return {};
  const Entry& entry = found->second;
  std::vector<BlockHash> owners(entry.further_owners.begin(), entry.further_owners.end());
  std::ranges::copy(entry.owners, std::back_inserter(owners));
  return owners;
}

BlockHash RootOwners::ClientOf(const BlockHash& name) const {
  MutexLock lock(mutex_);
  auto root = by_root_.find(name);
  const auto owned = by_owner_.lower_bound({name, {}});
  if (root == by_root_.end() && owned != by_owner_.end() && owned->first == name)
    root = by_root_.find(owned->second);
  return root == by_root_.end() ? name : root->second.owners.front();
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
