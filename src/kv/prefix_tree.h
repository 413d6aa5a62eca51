// PrefixTree: which prefixes are cached. A node stands for one block of tokens that follows the
// tokens of its parent. Its name is the chained hash of all tokens up to its end, and it lists the
// block with their KV in each KV group.
//
// A root stands for one model, KV format and tenant and holds no tokens. Every other node is a full
// block, or a partial one, which is always a leaf. Tokens are kept beside the hash, to show where a
// prompt leaves a cached branch and to notice a wrong name. The group 0 block of a node exists as
// long as the node; blocks of the other groups may be missing.
//
// Several keys may share a root. The nodes from a key's member mark on are that key's own. Their names
// hide them from other keys, and a search that compares tokens instead must stop at that mark.
//
// A node is referenced in a group while a sequence or a pin uses its block there; the caller says
// when that changes. Unreferenced blocks may be evicted, the one with the lowest rank first: in group
// 0 leaves only (eviction.h), in the other groups any, since a lost window block costs only the hits
// within the next window of tokens.
//
// Invariant: in group 0 the descendants of an unreferenced node are unreferenced (whatever uses a
//            node uses its ancestors), so all of them can be freed by evicting leaves.
// Thread:    engine thread; nothing allocates after construction.
// Cost:      O(1) look-up and insertion, O(log nodes) for a change of references; about 320 bytes a
//            node, and its tokens.
#ifndef KVASIR_KV_PREFIX_TREE_H_
#define KVASIR_KV_PREFIX_TREE_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/clock.h"
#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/eviction.h"
#include "kv/layout.h"
#include "kv/turn_gaps.h"

namespace kvasir {

enum class NodeId : uint32_t {};
inline constexpr NodeId kNoNode = NodeId{0xFFFFFFFFu};

class PrefixTree {
 public:
  struct Options {
    uint32_t block_tokens = 16;
    std::vector<uint32_t> block_counts;  // By group; [0] bounds the number of nodes.
    uint32_t max_root_users = 1;         // AcquireRoot calls outstanding at once.
    KvEvict evict = KvEvict::kLru;
  };
  explicit PrefixTree(const Options& options);

  // The root of that name, created if new; it stays at least until ReleaseRoot.
  NodeId AcquireRoot(const BlockHash& hash);
  void ReleaseRoot(NodeId root);
  std::optional<NodeId> FindRoot(const BlockHash& hash) const;

  // The child of that name. Stops the process if a node of that name has another parent or other
  // tokens.
  std::optional<NodeId> FindChild(NodeId parent, const BlockHash& hash,
                                  std::span<const TokenId> tokens) const;
  // The node of that name under `root`; not the root itself. By its name, a root also finds the nodes
  // that it owns behind a named prompt.
  std::optional<NodeId> FindNode(NodeId root, const BlockHash& hash) const;
  std::optional<NodeId> FindNode(const BlockHash& root, const BlockHash& hash) const;

  // The child that shares the most first tokens with `tokens`, if any shares one; ties go to the
  // newest. Looks at the newest kMaxScannedChildren children only, and only at their tokens before
  // an image begins. Cleared children count only `with_cleared`.
  struct PartialMatch {
    NodeId node = kNoNode;
    uint32_t token_count = 0;
  };
  std::optional<PartialMatch> LongestPartialMatch(NodeId parent, std::span<const TokenId> tokens,
                                                  bool with_cleared = false) const;
  static constexpr uint32_t kMaxScannedChildren = 256;

  // An unreferenced partial child whose tokens are a proper prefix of `tokens`. Searches only the
  // newest children.
  std::optional<NodeId> FindUnreferencedPrefix(NodeId parent,
                                               std::span<const TokenId> tokens) const;

  // Adds a node, referenced in every group; blocks[0] is a block, others may be kNoBlock.
  // REQUIRES: parent is a root, or full and referenced; no node has that name;
  // 0 < tokens.size() <= block_tokens.
  NodeId Insert(NodeId parent, const BlockHash& hash, std::span<const TokenId> tokens,
                std::span<const BlockId> blocks);
  // Notes which of its prompt's marks lie in a new node. REQUIRES: it has no children yet.
  void SetMarks(NodeId node, std::span<const KvMark> marks);
  // Removes a node without children, and its root if nothing uses that any more.
  void Erase(NodeId node);
  // Call before Erase if the node is erased because memory is needed. REQUIRES: it is Victim(0).
  void NoteEviction(NodeId node);
  TurnGaps& turns() { return turns_; }
  // One more sequence uses the node.
  void NoteUse(NodeId node);
  // A sequence has begun to compute after this full block.
  void NoteHitEnd(NodeId node) { At(node).hit_ends += At(node).hit_ends < UINT32_MAX; }
  // Uses are stamped with this time from now on.
  void AdvanceTo(TimeUs now) { now_ = now; }
  const EvictionRule& rule() const { return rule_; }
  void SetDepthCost(double depth_cost) { rule_.SetDepthCost(depth_cost); }

  // Attaches a referenced window block to a node that has none, or detaches the block. REQUIRES:
  // group > 0.
  void AttachBlock(NodeId node, uint32_t group, BlockId block);
  void DetachBlock(NodeId node, uint32_t group);

  // Nothing but the tree uses the node's block from now on. `stamp` grows from call to call and
  // decides between equal ranks. `rank`, if given, replaces that of the eviction rule,
  // or 0 outside group 0.
  // REQUIRES: the node has the block and is referenced.
  void MarkUnreferenced(NodeId node, uint32_t group, uint64_t stamp,
                        std::optional<uint64_t> rank = std::nullopt);
  void MarkReferenced(NodeId node, uint32_t group);  // REQUIRES: unreferenced.
  bool unreferenced(NodeId node, uint32_t group) const { return At(node).unreferenced[group]; }
  uint32_t unreferenced_count(uint32_t group) const { return unreferenced_count_[group]; }

  // The node whose block of `group` is evicted next; for group 0 it has no children.
  std::optional<NodeId> Victim(uint32_t group) const;

  // Calls visit(leaf) for Victim(0), and then for the evictable leaves by rank, until it returns false.
  template <typename Visit>
  void VisitLeavesByRank(const Visit& visit) const {
    const std::optional<NodeId> first = Victim(0);
    if (!first.has_value() || !visit(*first)) return;
    evictable_[0].VisitInOrder([&](uint32_t block) {
      return owner(0, BlockId{block}) == first || visit(owner(0, BlockId{block}));
    });
  }
  // Returns false if it has been marked since its last use.
  bool MarkNearEviction(NodeId node) { return !std::exchange(At(node).is_near_eviction, true); }

  // A *cleared* node stays only for the requests that were running when its root was cleared.
  // Later requests do not find it.
  bool is_cleared(NodeId node) const { return At(node).is_cleared; }
  void set_cleared(NodeId node, bool is_cleared) { At(node).is_cleared = is_cleared; }

  // The node that holds this block, or kNoNode.
  NodeId owner(uint32_t group, BlockId block) const { return owner_[group][Index(block)]; }

  bool is_root(NodeId node) const { return At(node).parent == kNoNode; }
  bool is_full(NodeId node) const { return At(node).token_count == block_tokens_; }
  bool has_children(NodeId node) const { return newest_child(node) != kNoNode; }
  NodeId newest_child(NodeId node) const { return At(node).first_child; }  // kNoNode: none.
  NodeId older_sibling(NodeId node) const { return At(node).next; }        // kNoNode: none.
  NodeId parent(NodeId node) const { return At(node).parent; }
  NodeId root(NodeId node) const { return At(node).root; }
  uint32_t depth(NodeId node) const { return At(node).depth; }  // Tokens before it.
  uint32_t end(NodeId node) const { return depth(node) + At(node).token_count; }  // With its own.
  uint32_t uses(NodeId node) const { return At(node).uses; }  // Includes the sequence that made it.
  uint32_t hit_ends(NodeId node) const { return At(node).hit_ends; }
  TimeUs idle_us(NodeId node) const { return now_ - last_use(node); }
  TimeUs last_use(NodeId node) const { return At(node).last_use; }
  const BlockHash& hash(NodeId node) const { return At(node).hash; }
  BlockId block(NodeId node, uint32_t group) const { return At(node).blocks[group]; }
  std::span<const TokenId> tokens(NodeId node) const;
  // The member mark that lies in the node or before it.
  const std::optional<KvMark>& member(NodeId node) const { return At(node).member; }
  // The name of the root whose clear is meant for the node: behind a named prompt, its member's.
  const BlockHash& owning_root(NodeId node) const {
    const std::optional<KvMark>& mark = member(node);
    return mark.has_value() && mark->follows_named_prompt ? mark->name : hash(root(node));
  }
  // False only if the root certainly owns no node.
  bool MayOwnNodes(const BlockHash& root) const {
    return has_named_prompts_ || FindRoot(root).has_value();
  }
  // Whether a clear of these roots takes the node. REQUIRES: they are sorted.
  bool IsUnderAny(NodeId node, std::span<const BlockHash> roots) const;
  // The node's tokens that belong to every request that has found its parent: all of them, or those
  // before the member mark if that lies in this node.
  std::span<const TokenId> open_tokens(NodeId node) const;
  uint32_t block_tokens() const { return block_tokens_; }
  uint32_t node_count() const { return node_count_; }  // Without roots.
  uint32_t root_count() const { return root_count_; }
  // For walking over all nodes in bounded portions: a node keeps its place as long as it lives.
  uint32_t place_count() const { return static_cast<uint32_t>(nodes_.size()); }
  std::optional<NodeId> node_at(uint32_t place) const;  // nullopt: no node, or a root.
  // Slots of its blocks that hold no token; only partial nodes have some.
  uint64_t empty_slots(uint32_t group) const { return empty_slots_[group]; }

  // Stops the process at the first broken rule. O(nodes).
  void CheckInvariants() const;

 private:
  struct Node {
    BlockHash hash;
    NodeId parent = kNoNode;  // kNoNode: a root.
    NodeId first_child = kNoNode;
    NodeId next = kNoNode;  // Older sibling; for an unused record, the next unused one.
    NodeId previous = kNoNode;
    NodeId root = kNoNode;  // A root points to itself.
    std::array<BlockId, kMaxKvGroups> blocks{};
    std::array<bool, kMaxKvGroups> unreferenced{};
    bool used = false;
    bool is_cleared = false;
    bool is_near_eviction = false;
    uint32_t token_count = 0;        // 0: a root.
    uint32_t comparable_tokens = 0;  // Those before its first mark.
    std::optional<KvMark> member;
    uint32_t root_users = 0;
    uint32_t depth = 0;
    uint32_t uses = 0;
    uint32_t hit_ends = 0;
    TimeUs last_use = 0;
    uint64_t last_turn = 0;  // TurnGaps::turn_count when it became unreferenced.
    uint64_t rank = 0;       // In group 0, set when the node becomes unreferenced.
    uint64_t stamp = 0;      // As passed to MarkUnreferenced.
  };

  void CheckNode(NodeId node) const;
  void AddEvictableLeaf(const Node& leaf);
  Node& At(NodeId node) { return const_cast<Node&>(std::as_const(*this).At(node)); }
  const Node& At(NodeId node) const {
    KV_CHECK(Index(node) < nodes_.size() && nodes_[Index(node)].used);
    return nodes_[Index(node)];
  }
  NodeId TakeNode(const BlockHash& hash);
  void ReturnNode(NodeId node);
  void EraseRootIfUnused(NodeId root);
  std::optional<NodeId> Lookup(const BlockHash& hash) const;
  uint32_t Home(const BlockHash& hash) const;
  void TableInsert(NodeId node);
  void TableErase(NodeId node);

  uint32_t block_tokens_;
  uint32_t group_count_;
  uint32_t node_count_ = 0;
  uint32_t root_count_ = 0;
  TimeUs now_ = 0;
  EvictionRule rule_;
  TurnGaps turns_;
  NodeId first_unused_ = kNoNode;  // Chain of returned records.
  size_t capacity_;                // Every block's node, and as many roots, and max_root_users.
  std::vector<Node> nodes_;      // Grows to capacity_, reserved at once: untouched memory is free.
  std::vector<NodeId> table_;    // Open addressing by hash, a power of two, at most half full.
  std::vector<TokenId> tokens_;  // [block_counts[0]][block_tokens], by group 0 block.
  std::vector<std::vector<NodeId>> owner_;  // [group][block]
  std::vector<EvictionHeap> evictable_;     // [group] block ids; in group 0 those of leaves.
  EvictionHeap leaves_by_age_;              // The same as evictable_[0], by their stamps alone.
  std::array<uint32_t, kMaxKvGroups> unreferenced_count_{};
  std::array<uint64_t, kMaxKvGroups> empty_slots_{};
  bool has_named_prompts_ = false;  // A node has ever followed one.
};

}  // namespace kvasir

#endif  // KVASIR_KV_PREFIX_TREE_H_
