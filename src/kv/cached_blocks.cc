#include "kv/cached_blocks.h"

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr TimeUs kRestingUs = 600'000'000;  // A chat that is idle for so long has probably ended.

}  // namespace

CachedBlocks::CachedBlocks(const PrefixTree::Options& options, KvBudget budget)
    : tree_(options),
      budget_(std::move(budget)),
      pace_(block_count(0), budget_.total_bytes()),
      transient_(block_count(0)),
      ranks_chats_(budget_.shared() && options.evict == KvEvict::kGdsf) {
  for (const uint32_t count : options.block_counts) {
    groups_.push_back({std::vector<Value>(groups_.empty() ? 0 : count)});
  }
}

BlockId CachedBlocks::Allocate(uint32_t group) {
  const BlockId id = budget_.pool(group).Allocate().value_or(kNoBlock);
  KV_CHECK_NE(id, kNoBlock);
  if (group == 0) pace_.Reset(id);
  if (group > 0 && group < group_count()) groups_[group].values[Index(id)] = {};
  return id;
}

void CachedBlocks::AddReference(uint32_t group, BlockId id) {
  if (is_cached(group, id) && references(group, id) == 0) {
    MarkReferenced(tree_.owner(group, id), group);
  }
  budget_.pool(group).Pin(id);
}

void CachedBlocks::RemoveReference(uint32_t group, BlockId id) {
  budget_.pool(group).Unpin(id);
  if (is_cached(group, id) && references(group, id) == 0) {
    MarkEvictable(tree_.owner(group, id), group);
  }
}

void CachedBlocks::MarkEvictable(NodeId node, uint32_t group) {
  if (group == 0 && transient_[Index(tree_.block(node, 0))]) {
    tree_.MarkUnreferenced(node, 0, ++transient_clock_, /*rank=*/0);
    tree_.MarkNearEviction(node);  // So the host's memory does not get it.
    return;
  }
  if (group == 0 && ranks_chats_) {
    // Evicting a leaf may cost its whole branch, which lacks other windows or states. So all blocks of a
    // chat get one rank, except where the hits of several requests have ended.
    const uint32_t uses =
        std::max<uint32_t>(tree_.hit_ends(node), pace_.last_turn(tree_.block(node, 0)).quick_turns);
    return tree_.MarkUnreferenced(node, 0, ++clock_,
                                  tree_.rule().Rank(uses, /*depth=*/0, /*tokens=*/1));
  }
  if (group == 0) return tree_.MarkUnreferenced(node, group, ++clock_);
  Value& value = groups_[group].values[Index(tree_.block(node, group))];
  const uint32_t worth = value.worth & ~kProtectedWorth;
  value.rank = worth + (worth > kSpareWorth ? groups_[group].floor : 0);
  const uint64_t protection = uint64_t{value.worth & kProtectedWorth} << 32;
  tree_.MarkUnreferenced(node, group, ++clock_, value.rank | protection);
  groups_[group].spare_count += protection == 0;
}

// Does nothing unless the node has an evictable block in the group.
void CachedBlocks::MarkReferenced(NodeId node, uint32_t group) {
  if (!tree_.unreferenced(node, group)) return;
  if (group > 0) groups_[group].spare_count -= WorthOf(node, group) < kProtectedWorth;
  tree_.MarkReferenced(node, group);
}

uint32_t CachedBlocks::WorthOf(NodeId node, uint32_t group) const {
  return groups_[group].values[Index(tree_.block(node, group))].worth;
}

NodeId CachedBlocks::Insert(NodeId parent, const BlockHash& name, std::span<const TokenId> tokens,
                            std::span<const BlockId> blocks, std::span<const KvMark> marks) {
  const NodeId node = tree_.Insert(parent, name, tokens, blocks);
  tree_.SetMarks(node, marks);
  for (uint32_t group = 0; group < group_count(); ++group) {
    if (blocks[group] != kNoBlock) budget_.pool(group).Pin(blocks[group]);
  }
  // A leaf that went because of the tokens behind a member's mark would confirm a guess at them.
  const std::span<const TokenId> open = tree_.open_tokens(node);
  while (const std::optional<NodeId> shorter = tree_.FindUnreferencedPrefix(parent, open)) {
    Forget(*shorter);
  }
  return node;
}

void CachedBlocks::Attach(NodeId node, uint32_t group, BlockId id) {
  budget_.pool(group).Pin(id);
  tree_.AttachBlock(node, group, id);
}

void CachedBlocks::Forget(NodeId node, uint32_t group) {
  if (group > 0) {
    const BlockId id = tree_.block(node, group);
    MarkReferenced(node, group);
    tree_.DetachBlock(node, group);
    budget_.pool(group).Unpin(id);
    return;
  }
  std::array<BlockId, kMaxKvGroups> blocks{};
  for (uint32_t g = 0; g < group_count(); ++g) blocks[g] = tree_.block(node, g);
  for (uint32_t g = 1; g < group_count(); ++g) MarkReferenced(node, g);
  if (node == divisible_end_)
    divisible_end_ = tree_.depth(node) == 0 ? kNoNode : tree_.parent(node);
  tree_.Erase(node);
  for (uint32_t g = 0; g < group_count(); ++g) {
    if (blocks[g] != kNoBlock) budget_.pool(g).Unpin(blocks[g]);
  }
}

void CachedBlocks::RaiseWorth(NodeId node, uint32_t group, uint32_t worth) {
  const BlockId id = tree_.block(node, group);
  if (id == kNoBlock) return;
  SetWorth(node, group, std::max(groups_[group].values[Index(id)].worth, worth));
}

void CachedBlocks::SetWorth(NodeId node, uint32_t group, uint32_t worth) {
  const bool evictable = tree_.unreferenced(node, group);
  MarkReferenced(node, group);
  groups_[group].values[Index(tree_.block(node, group))].worth = worth;
  if (evictable) MarkEvictable(node, group);
}

void CachedBlocks::EndProtection(NodeId node, uint32_t group) {
  if (tree_.block(node, group) == kNoBlock || WorthOf(node, group) < kProtectedWorth) return;
  SetWorth(node, group, WorthOf(node, group) & ~kProtectedWorth);
}

uint64_t CachedBlocks::referenced_bytes() const {
  uint64_t bytes = budget_.used_bytes();
  for (uint32_t g = 0; g < group_count(); ++g) bytes -= evictable_count(g) * budget_.block_bytes(g);
  return bytes;
}

uint64_t CachedBlocks::spare_bytes() const {
  uint64_t bytes = 0;
  for (uint32_t g = 1; g < group_count(); ++g) {
    bytes += groups_[g].spare_count * budget_.block_bytes(g);
  }
  return bytes;
}

uint32_t CachedBlocks::available_count(uint32_t group, uint64_t claimed_bytes) const {
  const uint32_t numbers = budget_.pool(group).free_count() + evictable_count(group);
  if (!budget_.shared() || budget_.block_bytes(group) == 0) return numbers;
  const uint64_t total = budget_.total_bytes();
  const uint64_t bytes = total - std::min(total, referenced_bytes() + claimed_bytes);
  return static_cast<uint32_t>(std::min<uint64_t>(numbers, bytes / budget_.block_bytes(group)));
}

// The worths of different groups cannot be compared. So after the ordinary blocks, the group with
// the most spare bytes gives one up.
std::optional<CachedBlocks::Victim> CachedBlocks::VictimAfterGroupZero() const {
  std::optional<Victim> victim;
  uint64_t most = 0;
  for (uint32_t g = 1; g < group_count(); ++g) {
    const std::optional<NodeId> node = tree_.Victim(g);
    if (!node.has_value()) continue;
    if (WorthOf(*node, g) == 0) return Victim{*node, g};
    const uint64_t bytes = groups_[g].spare_count * budget_.block_bytes(g);
    if (bytes >= most) victim = Victim{*node, g};
    most = std::max(most, bytes);
  }
  return victim;
}

std::optional<CachedBlocks::Victim> CachedBlocks::NextVictim(uint32_t group, uint32_t count) const {
  if (budget_.pool(group).free_count() < count) {
    return Victim{tree_.Victim(group).value_or(kNoNode), group};
  }
  const uint64_t needed = count * budget_.block_bytes(group);
  if (budget_.used_bytes() + needed <= budget_.limit_bytes()) return std::nullopt;
  const std::optional<NodeId> leaf = tree_.Victim(0);
  if (!leaf.has_value()) return VictimAfterGroupZero();
  if (transient_[Index(tree_.block(*leaf, 0))]) return Victim{*leaf, 0, /*instead_of_spare=*/true};
  if (!budget_.shared()) return Victim{*leaf};
  const std::optional<Victim> spare = spare_bytes() > 0 ? VictimAfterGroupZero() : std::nullopt;
  // A prefill chunk's blocks soon leave the window, so they displace only ordinary spare blocks.
  const bool ordinary = !spare.has_value() || WorthOf(spare->node, spare->group) == 0;
  const uint64_t bytes = spare_bytes() + (ordinary || count == 1 ? needed : 0);
  const bool within_share = taker_.expected && bytes <= SpareShareBeside(*leaf, ordinary);
  return within_share || !spare.has_value() ? Victim{LeafInPlaceOf(*leaf), 0, within_share} : spare;
}

// The bytes that spare blocks may keep by evicting `leaf`: more if its chat has probably ended.
uint64_t CachedBlocks::SpareShareBeside(NodeId leaf, bool ordinary) const {
  const uint64_t limit = budget_.limit_bytes();
  const BlockId block = tree_.block(leaf, 0);
  if (tree_.idle_us(leaf) >= kRestingUs || pace_.IsOverdue(block) || pace_.last_turn(block).is_last)
    return limit / 2;
  if (ordinary || pace_.last_turn(block).continues) return limit / 16;
  return std::clamp(limit / 256 * std::min(pace_.age(block), 256u), limit / 16, limit / 4);
}

// If the running chat had been idle even longer than `oldest`, the access pattern is cyclic. LRU would
// evict the chat that is needed next, so the newest chat is shortened instead.
NodeId CachedBlocks::LeafInPlaceOf(NodeId oldest) const {
  const bool in_turns = ranks_chats_ && taker_.hit != kNoBlock && divisible_end_ != kNoNode &&
                        pace_.age(taker_.hit) > pace_.age(tree_.block(oldest, 0)) &&
                        tree_.unreferenced(divisible_end_, 0) &&
                        !tree_.has_children(divisible_end_);
  return in_turns ? divisible_end_ : oldest;
}

void CachedBlocks::Evict(const Victim& victim, std::span<uint64_t> evictions) {
  KV_CHECK_NE(victim.node, kNoNode);
  if (victim.group == 0) {
    if (victim.node == tree_.Victim(0)) tree_.NoteEviction(victim.node);
    for (uint32_t g = 1; g < group_count(); ++g) {
      if (tree_.block(victim.node, g) != kNoBlock) ++evictions[g];
    }
  } else {
    Group& own = groups_[victim.group];
    own.floor = std::max(own.floor, own.values[Index(tree_.block(victim.node, victim.group))].rank);
  }
  ++evictions[victim.group];
  Forget(victim.node, victim.group);
}

void CachedBlocks::EvictUntilFree(uint32_t group, uint32_t count, std::span<uint64_t> evictions) {
  while (const std::optional<Victim> victim = NextVictim(group, count)) Evict(*victim, evictions);
}

void CachedBlocks::EvictDescendants(NodeId node, std::span<uint64_t> evictions) {
  for (NodeId at = node; tree_.has_children(node);) {
    while (tree_.has_children(at)) at = tree_.newest_child(at);
    Evict({std::exchange(at, tree_.parent(at))}, evictions);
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
  budget_.pool(group).CheckInvariants();
  uint32_t spare = 0;
  for (uint32_t i = 0; i < block_count(group); ++i) {
    KV_CHECK_EQ(references(group, BlockId{i}), expected[i]);
    const NodeId node = tree_.owner(group, BlockId{i});
    if (node == kNoNode) continue;
    KV_CHECK(tree_.unreferenced(node, group) == (expected[i] == 0));
    spare += group > 0 && expected[i] == 0 && WorthOf(node, group) < kProtectedWorth;
  }
  KV_CHECK_EQ(spare, groups_[group].spare_count);
  KV_CHECK_LE(budget_.used_bytes(), budget_.total_bytes());
}

}  // namespace kvasir
