#include "kv/cached_blocks.h"

#include <algorithm>
#include <array>
#include <optional>

#include "base/check.h"

namespace kvasir {

CachedBlocks::CachedBlocks(const PrefixTree::Options& options) : tree_(options) {
  for (const uint32_t count : options.block_counts) {
    groups_.push_back({BlockPool(count), std::vector<Value>(groups_.empty() ? 0 : count)});
  }
}

BlockId CachedBlocks::Allocate(uint32_t group) {
  const BlockId id = groups_[group].pool.Allocate().value_or(kNoBlock);
  KV_CHECK_NE(id, kNoBlock);
  if (group > 0) groups_[group].values[Index(id)] = {};
  return id;
}

void CachedBlocks::AddReference(uint32_t group, BlockId id) {
  if (is_cached(group, id) && references(group, id) == 0) {
    tree_.MarkReferenced(tree_.owner(group, id), group);
  }
  groups_[group].pool.Pin(id);
}

void CachedBlocks::RemoveReference(uint32_t group, BlockId id) {
  groups_[group].pool.Unpin(id);
  if (is_cached(group, id) && references(group, id) == 0) {
    MarkEvictable(tree_.owner(group, id), group);
  }
}

void CachedBlocks::MarkEvictable(NodeId node, uint32_t group) {
  if (group == 0) return tree_.MarkUnreferenced(node, group, ++clock_);
  Value& value = groups_[group].values[Index(tree_.block(node, group))];
  const uint32_t worth = value.worth & ~kProtectedWorth;
  value.rank = worth + (worth > kSpareWorth ? groups_[group].floor : 0);
  const uint64_t protection = uint64_t{value.worth & kProtectedWorth} << 32;
  tree_.MarkUnreferenced(node, group, ++clock_, value.rank | protection);
}

NodeId CachedBlocks::Insert(NodeId parent, const BlockHash& name, std::span<const TokenId> tokens,
                            std::span<const BlockId> blocks) {
  const NodeId node = tree_.Insert(parent, name, tokens, blocks);
  for (uint32_t group = 0; group < group_count(); ++group) {
    if (blocks[group] != kNoBlock) groups_[group].pool.Pin(blocks[group]);
  }
  while (const std::optional<NodeId> shorter = tree_.FindUnreferencedPrefix(parent, tokens)) {
    Forget(*shorter);
  }
  return node;
}

void CachedBlocks::Attach(NodeId node, uint32_t group, BlockId id) {
  groups_[group].pool.Pin(id);
  tree_.AttachBlock(node, group, id);
}

void CachedBlocks::Forget(NodeId node, uint32_t group) {
  if (group > 0) {
    const BlockId id = tree_.block(node, group);
    tree_.DetachBlock(node, group);
    groups_[group].pool.Unpin(id);
    return;
  }
  std::array<BlockId, kMaxKvGroups> blocks{};
  for (uint32_t g = 0; g < group_count(); ++g) blocks[g] = tree_.block(node, g);
  tree_.Erase(node);
  for (uint32_t g = 0; g < group_count(); ++g) {
    if (blocks[g] != kNoBlock) groups_[g].pool.Unpin(blocks[g]);
  }
}

void CachedBlocks::RaiseWorth(NodeId node, uint32_t group, uint32_t worth) {
  const BlockId id = tree_.block(node, group);
  if (id == kNoBlock) return;
  SetWorth(node, group, std::max(groups_[group].values[Index(id)].worth, worth));
}

void CachedBlocks::SetWorth(NodeId node, uint32_t group, uint32_t worth) {
  groups_[group].values[Index(tree_.block(node, group))].worth = worth;
  if (!tree_.unreferenced(node, group)) return;
  tree_.MarkReferenced(node, group);
  MarkEvictable(node, group);
}

void CachedBlocks::EvictUntilFree(uint32_t group, uint32_t count, std::span<uint64_t> evictions) {
  while (free_count(group) < count) {
    const NodeId victim = tree_.Victim(group).value_or(kNoNode);
    KV_CHECK_NE(victim, kNoNode);
    if (group == 0) {
      tree_.NoteEviction(victim);
      for (uint32_t g = 1; g < group_count(); ++g) {
        if (tree_.block(victim, g) != kNoBlock) ++evictions[g];
      }
    } else {
      Group& own = groups_[group];
      own.floor = std::max(own.floor, own.values[Index(tree_.block(victim, group))].rank);
    }
    ++evictions[group];
    Forget(victim, group);
  }
}

uint32_t CachedBlocks::EvictAll() {
  const uint32_t erased = evictable_count(0);
  for (uint32_t group = 0; group < group_count(); ++group) {
    while (const std::optional<NodeId> victim = tree_.Victim(group)) Forget(*victim, group);
  }
  return erased;
}

void CachedBlocks::CheckReferences(uint32_t group, std::span<const uint32_t> expected) const {
  groups_[group].pool.CheckInvariants();
  for (uint32_t i = 0; i < block_count(group); ++i) {
    KV_CHECK_EQ(references(group, BlockId{i}), expected[i]);
    const NodeId node = tree_.owner(group, BlockId{i});
    if (node != kNoNode) KV_CHECK(tree_.unreferenced(node, group) == (expected[i] == 0));
  }
}

}  // namespace kvasir
