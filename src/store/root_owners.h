// RootOwners: which roots belong to one API key, so that a clear finds all of them.
//
// Each cache_salt of a key has a root in each model and type, and nothing in its name tells the key.
// So the key also has *owners*: roots without blocks. A store that gets or finds a block under an
// owned root keeps a note of each owner beside the blocks, and drops all noted roots when their owner
// is dropped. The notes outlive this table, and the process.
//
// Invariant: the table has at most kMaxCount roots.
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

// Whether a root with so many notes is *ownerless*: no clear under another model or type finds it.
inline bool IsOwnerless(size_t owner_count) { return owner_count < 2; }

class RootOwners {
 public:
  static constexpr size_t kMaxCount = 65536;
  static constexpr size_t kMaxOwnersOfRoot = 8;  // Later ones displace the oldest.

  // `tenant` is the number of the owner's API key. If the table is full, forgets the oldest root of
  // the tenant that has the most, and returns it. The caller must then remove that root's blocks from
  // memory, which has no notes.
  [[nodiscard]] std::optional<BlockHash> Add(const BlockHash& root, const BlockHash& owner,
                                             uint32_t tenant) KV_EXCLUDES(mutex_);
  // Adds all owners of a client to one of its roots. The result is as above.
  [[nodiscard]] std::optional<BlockHash> AddClient(const BlockHash& root, const std::string& salt,
                                                   std::string_view model,
                                                   const RootOfSalt& root_of_salt, uint32_t tenant);
  // The oldest first.
  std::vector<BlockHash> OwnersOf(const BlockHash& root) const KV_EXCLUDES(mutex_);
  // The owner that all roots of an API key share. For an owner or an unknown root, that name itself.
  BlockHash ClientOf(const BlockHash& root) const KV_EXCLUDES(mutex_);
  std::vector<BlockHash> RootsOf(const BlockHash& owner) const KV_EXCLUDES(mutex_);

 private:
  struct Place {
    uint32_t tenant = 0;
    std::list<BlockHash>::iterator position;
    std::vector<BlockHash> owners;
  };

  void Erase(const BlockHash& root) KV_REQUIRES(mutex_);

  mutable Mutex mutex_;
  std::map<uint32_t, std::list<BlockHash>> by_tenant_ KV_GUARDED_BY(mutex_);  // The oldest first.
  std::map<BlockHash, Place> by_root_ KV_GUARDED_BY(mutex_);
  std::set<std::pair<BlockHash, BlockHash>> by_owner_ KV_GUARDED_BY(mutex_);  // Owner and root.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_ROOT_OWNERS_H_
