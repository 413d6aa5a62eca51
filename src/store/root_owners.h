// RootOwners: which roots belong to one API key, so that a clear finds all of them.
//
// Each cache_salt of a key has a root in each model and type, and nothing in its name tells the key.
// So the key also has *owners*: roots without blocks. A store that gets or finds a block under an
// owned root keeps a note of each owner beside the blocks, and drops all noted roots when their owner
// is dropped. The notes outlive this table, and the process.
//
// A group's root also gets the notes of each member's own root, with that member's blocks. So a
// member's clear reaches it even after the key has left the group.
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

// Names the empty prefix for a salt, in one model with one type of weights and of KV.
using RootOfSalt = std::function<BlockHash(const std::string& salt)>;

// The owners of a client, whose requests without a cache_salt have `salt`. Stores keep notes under
// these names, so they must stay the same in all releases.
// It owns the client's roots in every type of the model that is served under that name. With an empty
// name, it owns those of all models.
BlockHash OwnerInModel(const std::string& salt, std::string_view model);
// It owns those in one model and one type. Releases before 0.6.0 know only this one.
BlockHash OwnerInFormat(const std::string& salt, const RootOfSalt& root);
// As OwnerInModel, but it owns only the roots of this very salt.
BlockHash OwnerOfSalt(const std::string& salt, std::string_view model);

// Whether a root with so many notes is *ownerless*: no clear under another model or type finds it.
inline bool IsOwnerless(size_t owner_count) { return owner_count < 2; }

class RootOwners {
 public:
  static constexpr size_t kMaxCount = 65536;
  // Stores note so many owners with each block. Earlier ones become *further owners* of the root.
  static constexpr size_t kMaxOwnersOfRoot = 32;

  // What a root is named after.
  struct Origin {
    std::string salt;
    std::string client_salt;  // That of the client's requests without a cache_salt.
    std::string_view model;
  };

  // `tenant` is the number of the owner's API key. If the table is full, forgets the oldest root of
  // the tenant that has the most, and returns it. The caller must then remove that root's blocks from
  // memory, which has no notes. If there are too many further owners, it forgets `root` itself.
  [[nodiscard]] std::optional<BlockHash> Add(const BlockHash& root, const BlockHash& owner,
                                             uint32_t tenant) KV_EXCLUDES(mutex_);
  // Adds all owners of a client to one of its roots. The result is as above.
  [[nodiscard]] std::optional<BlockHash> AddClient(const Origin& origin,
                                                   const RootOfSalt& root_of_salt, uint32_t tenant);
  // Makes a member's own root a further owner of its group's. The result is as above.
  [[nodiscard]] std::optional<BlockHash> AddMember(const BlockHash& key_group,
                                                   const BlockHash& member) KV_EXCLUDES(mutex_);
  // The root has been cleared, so later clears of its former members leave it alone.
  void ForgetMembers(const BlockHash& root) KV_EXCLUDES(mutex_);

  // The owners to note with a block, the oldest first. Those of `member` precede the root's.
  std::vector<BlockHash> OwnersOf(const BlockHash& root,
                                  const std::optional<BlockHash>& member = {}) const
      KV_EXCLUDES(mutex_);
  // The root's owners, including its further ones.
  std::vector<BlockHash> AllOwnersOf(const BlockHash& root) const KV_EXCLUDES(mutex_);
  // The owner that all roots and owners of an API key share. For an unknown name, that name itself.
  BlockHash ClientOf(const BlockHash& name) const KV_EXCLUDES(mutex_);
  // The roots that have this owner or further owner.
  std::vector<BlockHash> RootsOf(const BlockHash& owner) const KV_EXCLUDES(mutex_);

 private:
  struct Place {
    uint32_t tenant = 0;
    std::list<BlockHash>::iterator position;
    std::vector<BlockHash> owners;
    std::set<BlockHash> further_owners;
  };

  std::optional<BlockHash> AddFurther(const BlockHash& root, Place& place, const BlockHash& owner)
      KV_REQUIRES(mutex_);
  void EraseFurther(const BlockHash& root, Place& place) KV_REQUIRES(mutex_);
  void Erase(const BlockHash& root) KV_REQUIRES(mutex_);

  mutable Mutex mutex_;
  std::map<uint32_t, std::list<BlockHash>> by_tenant_ KV_GUARDED_BY(mutex_);  // The oldest first.
  std::map<BlockHash, Place> by_root_ KV_GUARDED_BY(mutex_);
  std::set<std::pair<BlockHash, BlockHash>> by_owner_ KV_GUARDED_BY(mutex_);  // Owner and root.
  size_t further_count_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_ROOT_OWNERS_H_
