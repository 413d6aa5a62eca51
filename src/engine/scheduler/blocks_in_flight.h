// BlocksInFlight: the blocks of prompts that are on their way into the cache, and for which choice.
//
// A running choice computes its blocks; for a queued one, a store loads them. Either way, another
// choice that needs such a block waits for it, so that no block is computed or loaded twice.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_SCHEDULER_BLOCKS_IN_FLIGHT_H_
#define KVASIR_ENGINE_SCHEDULER_BLOCKS_IN_FLIGHT_H_

#include <algorithm>
#include <cstddef>
#include <span>
#include <unordered_map>

#include "kv/block_hash.h"

namespace kvasir {

struct Choice;

class BlocksInFlight {
 public:
  // The blocks [begin, end) of `names` are on their way for `owner`. A block that has an owner
  // keeps it. Here and in Remove, a range may reach beyond the names.
  void Add(Choice& owner, std::span<const BlockHash> names, size_t begin, size_t end) {
    for (size_t i = begin; i < std::min(end, names.size()); ++i) owners_.emplace(names[i], &owner);
  }
  // These blocks have arrived, or will not come for `owner`.
  void Remove(const Choice& owner, std::span<const BlockHash> names, size_t begin, size_t end) {
    for (size_t i = begin; i < std::min(end, names.size()); ++i) {
      if (OwnerOf(names[i]) == &owner) owners_.erase(names[i]);
    }
  }

  // nullptr if the block is not in flight.
  Choice* OwnerOf(const BlockHash& name) const {
    const auto found = owners_.find(name);
    return found == owners_.end() ? nullptr : found->second;
  }
  bool empty() const { return owners_.empty(); }
  // O(blocks), for checks.
  size_t CountOf(const Choice& owner) const {
    return static_cast<size_t>(std::count_if(
        owners_.begin(), owners_.end(), [&](const auto& each) { return each.second == &owner; }));
  }
  size_t size() const { return owners_.size(); }

 private:
  std::unordered_map<BlockHash, Choice*, HashOfName> owners_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_BLOCKS_IN_FLIGHT_H_
