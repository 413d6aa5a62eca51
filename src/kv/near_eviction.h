// Finds the blocks that the cache will soon evict, so that a GPU can copy them to the host's memory first.
// Thread: engine thread.
#ifndef KVASIR_KV_NEAR_EVICTION_H_
#define KVASIR_KV_NEAR_EVICTION_H_

#include <cstdint>
#include <optional>
#include <vector>

#include "kv/block_hash.h"
#include "kv/prefix_tree.h"

namespace kvasir {

// Neighbouring full blocks of one prefix.
struct EvictableBranch {
  BlockHash root;
  BlockHash last;
  uint32_t first = 0;  // The index of the first one in its prefix.
  std::optional<KvMark> member;
};

// Those of about the next `count` victims in group 0 that it has not returned since their last use. Leaves
// go in the order of their ranks, each with the blocks that only it continues.
std::vector<EvictableBranch> TakeNearEviction(PrefixTree& tree, uint32_t count);

}  // namespace kvasir

#endif  // KVASIR_KV_NEAR_EVICTION_H_
