// RootOwners: which roots belong to one API key, so that a clear finds all of them.
//
// Each cache_salt of a key has a root, and nothing in its name tells the key. So the key also has an
// *owner*: a root without blocks. A store that gets or finds a block under an owned root keeps a note
// of the owner beside the blocks, and drops all noted roots when their owner is dropped. The notes
// outlive this table, and the process.
//
// Invariant: the table has at most kMaxCount roots.
// Thread:    any.
#ifndef KVASIR_STORE_ROOT_OWNERS_H_
#define KVASIR_STORE_ROOT_OWNERS_H_

#include <cstddef>
#include <list>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "kv/block_hash.h"

namespace kvasir {

class RootOwners {
 public:
  static constexpr size_t kMaxCount = 65536;

  // `tenant` is the number of the owner's API key. If the table is full, forgets the oldest root of
  // the tenant that has the most, and returns it. The caller must then remove that root's blocks from
  // memory, which has no notes.
  [[nodiscard]] std::optional<BlockHash> Add(const BlockHash& root, const BlockHash& owner,
                                             uint32_t tenant) KV_EXCLUDES(mutex_);
  std::optional<BlockHash> OwnerOf(const BlockHash& root) const KV_EXCLUDES(mutex_);
  std::vector<BlockHash> RootsOf(const BlockHash& owner) const KV_EXCLUDES(mutex_);

 private:
  using Pair = std::pair<BlockHash, BlockHash>;  // Owner and root.
  struct Place {
    uint32_t tenant = 0;
    std::list<Pair>::iterator pair;
  };

  void Erase(const BlockHash& root) KV_REQUIRES(mutex_);

  mutable Mutex mutex_;
  std::map<uint32_t, std::list<Pair>> by_tenant_ KV_GUARDED_BY(mutex_);  // The oldest first.
  std::map<BlockHash, Place> by_root_ KV_GUARDED_BY(mutex_);
  std::set<Pair> by_owner_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_ROOT_OWNERS_H_
