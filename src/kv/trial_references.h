// TrialReferences: the references that blocks would have if some sequences were closed and others
// opened. The cache itself does not change.
//
// Thread: engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_TRIAL_REFERENCES_H_
#define KVASIR_KV_TRIAL_REFERENCES_H_

#include <cstdint>
#include <vector>

#include "base/ids.h"
#include "kv/cached_blocks.h"

namespace kvasir {

class TrialReferences {
 public:
  // `blocks` must outlive it.
  explicit TrialReferences(const CachedBlocks& blocks);

  // Begins a trial with the real references. O(groups).
  void Reset();
  // Adds `change` to the references of a block. Does nothing for kNoBlock.
  void Change(uint32_t group, BlockId id, int32_t change);

  int64_t references(uint32_t group, BlockId id) const;
  int64_t unreferenced_count(uint32_t group) const { return groups_[group].unreferenced_count; }
  uint64_t referenced_bytes() const { return referenced_bytes_; }

 private:
  struct Entry {
    uint32_t trial = 0;  // The change counts only in this one.
    int32_t change = 0;
  };
  struct Group {
    std::vector<Entry> entries;      // [block]
    int64_t unreferenced_count = 0;  // Free and evictable blocks.
  };

  const CachedBlocks& blocks_;
  std::vector<Group> groups_;
  uint64_t referenced_bytes_ = 0;
  uint32_t trial_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_KV_TRIAL_REFERENCES_H_
