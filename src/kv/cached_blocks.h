// CachedBlocks: the blocks of all KV groups and the tree that names them: which blocks are free,
// referenced or evictable, and which of them is evicted next.
//
// Sequences and pins hold references to blocks, and the tree holds one to each block that it names.
// A block is evictable while the tree's reference is its only one. Evicting a block of group 0
// erases its node, with its blocks in all groups (prefix_tree.h has the order).
//
// Another group gives up single blocks: first ordinary ones, the one unreferenced longest first, and
// last those that have a worth (window_ends.h). These are ranked as by gdsf (eviction.h), with their
// worth as the cost. The states of recurrent layers are such a group, too (checkpoints.h).
//
// If the groups share a budget, a chat's next turn needs its nodes and its protected windows and
// states, so these are evicted together. All other windows and states are *spare*. They go first,
// except for a small share, so that a cache full of old chats still serves edits of new ones.
//
// A *transient* node, which only documents to embed or rank have used, goes before all of these.
//
// Invariant: the tree knows of each of its blocks whether it is evictable.
// Thread:    engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_CACHED_BLOCKS_H_
#define KVASIR_KV_CACHED_BLOCKS_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/budget.h"
#include "kv/chat_pace.h"
#include "kv/prefix_tree.h"

namespace kvasir {

// A block of this worth is evicted after the ordinary ones, but before all that are worth more.
inline constexpr uint32_t kSpareWorth = 1;
// A block with this bit in its worth is evicted after all others, however old it is.
inline constexpr uint32_t kProtectedWorth = uint32_t{1} << 31;

class CachedBlocks {
 public:
  // The first pools of the budget are the tree's groups. The methods that allocate and count take the
  // others too; their blocks are never cached.
  CachedBlocks(const PrefixTree::Options& options, KvBudget budget);

  ChatPace& pace() { return pace_; }
  KvBudget& budget() { return budget_; }
  const KvBudget& budget() const { return budget_; }

  // Use the methods below to add, remove and reference the tree's blocks.
  PrefixTree& tree() { return tree_; }
  const PrefixTree& tree() const { return tree_; }

  // Takes a free block; the caller has its only reference. REQUIRES: EvictUntilFree made room.
  BlockId Allocate(uint32_t group);
  void AddReference(uint32_t group, BlockId id);
  void RemoveReference(uint32_t group, BlockId id);

  // Adds a node whose blocks the caller references (PrefixTree::Insert), and erases the unreferenced
  // partial leaves with which its tokens begin. `marks` are those of its prompt.
  NodeId Insert(NodeId parent, const BlockHash& name, std::span<const TokenId> tokens,
                std::span<const BlockId> blocks, std::span<const KvMark> marks);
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

  // Marks the node that has this block of group 0. REQUIRES: the block is referenced.
  void set_transient(BlockId id, bool transient) { transient_[Index(id)] = transient; }

  // Takes kProtectedWorth from the node's block, if it has one.
  void EndProtection(NodeId node, uint32_t group);

  struct Victim {
    NodeId node = kNoNode;
    uint32_t group = 0;
    bool instead_of_spare = false;  // It is transient, or spare blocks have only their share.
  };
  // The block that EvictUntilFree would evict first; nullopt if it would evict none.
  std::optional<Victim> NextVictim(uint32_t group, uint32_t count) const;
  // Evicts until `count` more blocks of the group fit into the limit, or nothing is evictable. Adds the
  // evicted blocks of each group g to evictions[g]. REQUIRES: count <= available_count(group).
  void EvictUntilFree(uint32_t group, uint32_t count, std::span<uint64_t> evictions);
  // REQUIRES: nothing below the node is referenced.
  void EvictDescendants(NodeId node, std::span<uint64_t> evictions);
  // The sequence that the next evictions make room for.
  struct Taker {
    bool expected = true;    // False: no chat waits for its work, so spare blocks have no share.
    BlockId hit = kNoBlock;  // In group 0, where the sequence began.
  };
  void set_taker(const Taker& taker) { taker_ = taker; }
  // The last node of the newest turn, if that is short enough to be reused in part; otherwise kNoNode.
  void set_divisible_end(NodeId node) { divisible_end_ = node; }
  // Evicts all evictable blocks; returns how many of group 0.
  uint32_t EvictAll();

  uint32_t group_count() const { return static_cast<uint32_t>(groups_.size()); }
  uint32_t block_count(uint32_t group) const { return budget_.pool(group).block_count(); }
  uint32_t free_count(uint32_t group) const { return budget_.free_count(group); }
  uint32_t evictable_count(uint32_t group) const {
    return group < group_count() ? tree_.unreferenced_count(group) : 0;
  }
  // The blocks that the group can get by evicting, if other groups take `claimed_bytes` first.
  uint32_t available_count(uint32_t group, uint64_t claimed_bytes = 0) const;
  uint64_t referenced_bytes() const;
  uint64_t spare_bytes() const;
  bool is_cached(uint32_t group, BlockId id) const { return tree_.owner(group, id) != kNoNode; }
  // References of sequences and pins; the tree's is not counted.
  uint32_t references(uint32_t group, BlockId id) const {
    return budget_.pool(group).pins(id) - (is_cached(group, id) ? 1 : 0);
  }

  // Stops the process unless each block of the group has expected[block] references. O(blocks).
  void CheckReferences(uint32_t group, std::span<const uint32_t> expected) const;

 private:
  struct Value {
    uint32_t worth = 0;  // 0: an ordinary block.
    uint64_t rank = 0;   // While it is evictable; without kProtectedWorth.
  };
  struct Group {
    std::vector<Value> values;  // [block]; empty in group 0, whose ranks the tree keeps.
    uint64_t floor = 0;         // The highest rank that was evicted.
    uint32_t spare_count = 0;
  };

  void MarkEvictable(NodeId node, uint32_t group);
  void MarkReferenced(NodeId node, uint32_t group);
  uint32_t WorthOf(NodeId node, uint32_t group) const;
  std::optional<Victim> VictimAfterGroupZero() const;
  uint64_t SpareShareBeside(NodeId leaf, bool ordinary) const;
  NodeId LeafInPlaceOf(NodeId oldest) const;
  void Evict(const Victim& victim, std::span<uint64_t> evictions);

  PrefixTree tree_;
  KvBudget budget_;
  ChatPace pace_;
  std::vector<Group> groups_;
  std::vector<bool> transient_;  // [block of group 0]
  const bool ranks_chats_;
  Taker taker_;
  NodeId divisible_end_ = kNoNode;
  // These grow with every block that becomes evictable. Transient nodes get the lower stamps, because
  // other nodes can have the rank 0 too.
  uint64_t transient_clock_ = 0;
  uint64_t clock_ = uint64_t{1} << 63;
};

}  // namespace kvasir

#endif  // KVASIR_KV_CACHED_BLOCKS_H_
