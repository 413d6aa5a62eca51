// CachedBlocks: the blocks of all KV groups and the tree that names them: which blocks are free,
// referenced or evictable, and which of them is evicted next.
//
// Sequences and pins hold references to blocks, and the tree holds one to each block that it names.
// A block is evictable while the tree's reference is its only one. Evicting a block of group 0
// erases its node, with its blocks in all groups (prefix_tree.h has the order).
//
// Another group is short of blocks only if it has fewer than group 0. It then gives up single
// blocks: first ordinary ones, the one unreferenced longest first, and last those that have a worth
// (window_ends.h). These are ranked as by gdsf (eviction.h), with their worth as the cost. The
// states of recurrent layers are such a group, too (checkpoints.h).
//
// Invariant: the tree knows of each of its blocks whether it is evictable.
// Thread:    engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_CACHED_BLOCKS_H_
#define KVASIR_KV_CACHED_BLOCKS_H_

#include <cstdint>
#include <span>
#include <vector>

#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/block_pool.h"
#include "kv/prefix_tree.h"

namespace kvasir {

// A block of this worth is evicted after the ordinary ones, but before all that are worth more.
inline constexpr uint32_t kSpareWorth = 1;
// A block with this bit in its worth is evicted after all others, however old it is.
inline constexpr uint32_t kProtectedWorth = uint32_t{1} << 31;

class CachedBlocks {
 public:
  explicit CachedBlocks(const PrefixTree::Options& options);

  // Use the methods below to add, remove and reference the tree's blocks.
  PrefixTree& tree() { return tree_; }
  const PrefixTree& tree() const { return tree_; }

  // Takes a free block; the caller has its only reference. REQUIRES: free_count(group) > 0.
  BlockId Allocate(uint32_t group);
  void AddReference(uint32_t group, BlockId id);
  void RemoveReference(uint32_t group, BlockId id);

  // Adds a node whose blocks the caller references (PrefixTree::Insert), and erases the unreferenced
  // partial leaves with which its tokens begin.
  NodeId Insert(NodeId parent, const BlockHash& name, std::span<const TokenId> tokens,
                std::span<const BlockId> blocks);
  // Gives a node a block that it lacks and the caller references. REQUIRES: group > 0.
  void Attach(NodeId node, uint32_t group, BlockId id);
  // The tree gives up the node's block of one group; for group 0, the whole node.
  // REQUIRES: for group 0, the node has no children.
  void Forget(NodeId node, uint32_t group = 0);

  // Raises the worth of the node's block to at least `worth`, and counts that as a use of it. Does
  // nothing if the node has no block in the group. REQUIRES: group > 0, worth > 0.
  void RaiseWorth(NodeId node, uint32_t group, uint32_t worth);
  // The same, but it may also lower the worth. REQUIRES: the node has a block in the group.
  void SetWorth(NodeId node, uint32_t group, uint32_t worth);

  // Evicts until `count` blocks of the group are free, and adds the evicted blocks of each group g
  // to evictions[g]. REQUIRES: count <= available_count(group).
  void EvictUntilFree(uint32_t group, uint32_t count, std::span<uint64_t> evictions);
  // Evicts all evictable blocks; returns how many of group 0.
  uint32_t EvictAll();

  uint32_t group_count() const { return static_cast<uint32_t>(groups_.size()); }
  uint32_t block_count(uint32_t group) const { return groups_[group].pool.block_count(); }
  uint32_t free_count(uint32_t group) const { return groups_[group].pool.free_count(); }
  uint32_t evictable_count(uint32_t group) const { return tree_.unreferenced_count(group); }
  uint32_t available_count(uint32_t group) const {
    return free_count(group) + evictable_count(group);
  }
  bool is_cached(uint32_t group, BlockId id) const { return tree_.owner(group, id) != kNoNode; }
  // References of sequences and pins; the tree's is not counted.
  uint32_t references(uint32_t group, BlockId id) const {
    return groups_[group].pool.pins(id) - (is_cached(group, id) ? 1 : 0);
  }

  // Stops the process unless each block of the group has expected[block] references. O(blocks).
  void CheckReferences(uint32_t group, std::span<const uint32_t> expected) const;

 private:
  struct Value {
    uint32_t worth = 0;  // 0: an ordinary block.
    uint64_t rank = 0;   // While it is evictable; without kProtectedWorth.
  };
  struct Group {
    BlockPool pool;
    std::vector<Value> values;  // [block]; empty in group 0, whose ranks the tree keeps.
    uint64_t floor = 0;         // The highest rank that was evicted.
  };

  void MarkEvictable(NodeId node, uint32_t group);

  PrefixTree tree_;
  std::vector<Group> groups_;
  uint64_t clock_ = 0;  // Grows with every block that becomes evictable.
};

}  // namespace kvasir

#endif  // KVASIR_KV_CACHED_BLOCKS_H_
