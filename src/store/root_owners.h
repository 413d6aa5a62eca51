// RootOwners: which KV belongs to one API key, so that a clear finds all of it.
//
// KV blocks are grouped by their *root*: a hash of the model, the KV type and a salt. The salt is
// made from the API key and the request's cache_salt. So one key has many roots, and no root shows
// its key.
//
// An *owner* is another hash, which stands for a set of roots, such as "this key in all models". It
// has no blocks. When a store saves or finds a block, it keeps a *note* of each owner of the
// block's root. Clearing an owner then deletes the blocks of all roots that are noted for it. This
// table tells the stores which notes to write. The notes outlive the table, and the process.
//
// Several keys can form a group, and share the group's root. A member's blocks are saved there with
// the notes of that member's own root too. So the member's clear reaches the group's root even
// after the key has left the group.
//
// A *further owner* of a root counts in this table, but is not noted with each of the root's
// blocks. Those are the members of a group, and the oldest owners of a root that has too many.
//
// Invariant: the table has at most kMaxCount roots, and as many further owners.
// Thread:    any.
#ifndef KVASIR_STORE_ROOT_OWNERS_H_
#define KVASIR_STORE_ROOT_OWNERS_H_

#include <cstddef>
#include <functional>
#include <list>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "kv/block_hash.h"

namespace kvasir {

// Returns the root for a salt, in one model with one type of weights and of KV.
using RootOfSalt = std::function<BlockHash(const std::string& salt)>;

// The three kinds of owners. Stores keep notes under these hashes, so they must stay the same in
// all releases. In the first two, `salt` identifies a client: it is the salt of that client's
// requests without a cache_salt.

// Owns all of the client's roots in the model that is served under that name, in every type of
// weights and of KV. With an empty name, it owns those in all models.
BlockHash OwnerInModel(const std::string& salt, std::string_view model);
// Owns the client's roots in the model and types of `root`. Releases before 0.6.0 know only this
// owner.
BlockHash OwnerInFormat(const std::string& salt, const RootOfSalt& root);
// As OwnerInModel, but it owns only the roots of this very salt.
BlockHash OwnerOfSalt(const std::string& salt, std::string_view model);

// Whether a root with notes of so many owners is *ownerless*: a clear in another model or type
// misses it. A single note is that of OwnerInFormat, from a release before 0.6.0. Later releases
// write more.
inline bool IsOwnerless(size_t owner_count) { return owner_count < 2; }

class RootOwners {
 public:
  static constexpr size_t kMaxCount = 65536;
  // At most so many owners are noted with a block. Beyond that, the oldest become further owners.
  static constexpr size_t kMaxOwnersOfRoot = 32;

  // The request for which a root is used.
  struct Origin {
    std::string salt;
    std::string client_salt;  // That of the client's requests without a cache_salt.
    std::string_view model;
  };

  // Adds an owner to a root, and makes that root the newest of its tenant. `tenant` is the number
  // of the owner's API key. Returns nullopt unless the table has forgotten a root to make room: the
  // oldest root of the tenant that has the most, or `root` itself if there are too many further
  // owners. The caller must remove the returned root's blocks from memory, where they have no notes
  // by which a clear could find them.
  [[nodiscard]] std::optional<BlockHash> Add(const BlockHash& root, const BlockHash& owner,
                                             uint32_t tenant) KV_EXCLUDES(mutex_);
  // Adds the owners of all three kinds to the root of `origin.salt`. The result is as for Add.
  [[nodiscard]] std::optional<BlockHash> AddClient(const Origin& origin,
                                                   const RootOfSalt& root_of_salt, uint32_t tenant);
  // Makes `member`, a key's own root, a further owner of `key_group`, its group's root. It does
  // nothing unless the group's root was added before. The result is as for Add.
  [[nodiscard]] std::optional<BlockHash> AddMember(const BlockHash& key_group,
                                                   const BlockHash& member) KV_EXCLUDES(mutex_);
  // Removes the further owners of a root that was cleared, so that their later clears leave it
  // alone.
  void ForgetMembers(const BlockHash& root) KV_EXCLUDES(mutex_);

  // The owners to note with a block, the oldest first. Under a group's root, `member` is the own
  // root of the key that has used the block, and its owners come first. A root that the table lacks
  // or has forgotten has no owners.
  std::vector<BlockHash> OwnersOf(const BlockHash& root,
                                  const std::optional<BlockHash>& member = {}) const
      KV_EXCLUDES(mutex_);
  // The root's owners, including its further ones.
  std::vector<BlockHash> AllOwnersOf(const BlockHash& root) const KV_EXCLUDES(mutex_);
  // Returns the same hash for all roots and owners of one API key. `name` is a root or an owner,
  // and is itself returned if the table lacks it.
  BlockHash ClientOf(const BlockHash& name) const KV_EXCLUDES(mutex_);
  // The roots that have this owner or further owner.
  std::vector<BlockHash> RootsOf(const BlockHash& owner) const KV_EXCLUDES(mutex_);

 private:
  struct Entry {
    uint32_t tenant = 0;
    std::list<BlockHash>::iterator position;  // In its tenant's list of `by_tenant_`.
    std::vector<BlockHash> owners;
    std::set<BlockHash> further_owners;
  };

  std::optional<BlockHash> AddFurther(const BlockHash& root, Entry& entry, const BlockHash& owner)
      KV_REQUIRES(mutex_);
  void EraseFurther(const BlockHash& root, Entry& entry) KV_REQUIRES(mutex_);
  void Erase(const BlockHash& root) KV_REQUIRES(mutex_);

  mutable Mutex mutex_;
  std::map<uint32_t, std::list<BlockHash>> by_tenant_ KV_GUARDED_BY(mutex_);  // The oldest first.
  std::map<BlockHash, Entry> by_root_ KV_GUARDED_BY(mutex_);
  std::set<std::pair<BlockHash, BlockHash>> by_owner_ KV_GUARDED_BY(mutex_);  // Owner and root.
  size_t further_count_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_ROOT_OWNERS_H_
