#include "kv/pins.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace kvasir {

KvPins::KvPins(const KvLayout& layout, CachedBlocks& blocks, uint32_t max_tokens)
    : layout_(layout), blocks_(blocks), tree_(blocks.tree()) {
  pins_.reserve(kMaxPins);
  path_.reserve(size_t{layout.BlocksFor(max_tokens)} + 1);
  for (uint32_t group = 0; group < blocks.group_count(); ++group) {
    pin_counts_.emplace_back(blocks.block_count(group), 0);
  }
}

// Calls visit(group, block) for the blocks of a pin, in the order in which KvCache::Close releases
// those of a sequence: group 0 last, and the deepest block first.
template <typename Visit>
void KvPins::ForEachBlock(const Record& pin, const Visit& visit) const {
  NodeId hit = pin.node;
  while (tree_.depth(hit) >= pin.tokens) hit = tree_.parent(hit);
  if (layout_.has_states()) visit(layout_.state_group(), tree_.block(hit, layout_.state_group()));
  for (uint32_t group = layout_.group_count(); group-- > 0;) {
    const uint32_t first = layout_.FirstNeeded(group, pin.tokens) * layout_.block_tokens;
    for (NodeId node = group == 0 ? pin.node : hit;
         !tree_.is_root(node) && tree_.depth(node) >= first; node = tree_.parent(node)) {
      visit(group, tree_.block(node, group));
    }
  }
}

std::optional<size_t> KvPins::IndexOf(NodeId node) const {
  for (size_t i = 0; i < pins_.size(); ++i) {
    if (pins_[i].node == node) return i;
  }
  return std::nullopt;
}

void KvPins::Begin(const Record& pin) {
  ForEachBlock(pin, [&](uint32_t group, BlockId id) {
    blocks_.AddReference(group, id);
    if (pin_counts_[group][Index(id)]++ > 0) return;
    ++pinned_[group];
    ++pinned_by_owner_[pin.owner][group];
  });
  pins_.push_back(pin);
  next_expiry_ = std::min(next_expiry_, pin.until);
}

void KvPins::End(size_t index) {
  const Record pin = pins_[index];
  pins_[index] = pins_.back();
  pins_.pop_back();
  ForEachBlock(pin, [&](uint32_t group, BlockId id) {
    blocks_.RemoveReference(group, id);
    if (--pin_counts_[group][Index(id)] > 0) return;
    --pinned_[group];
    --pinned_by_owner_[pin.owner][group];
  });
}

KvPin KvPins::Pin(const KvPrompt& prompt, KvPinTerms terms) {
  uint32_t tokens = FindCachedTokens(tree_, layout_, prompt, prompt.tokens.size(), &path_);
  if (tokens == 0) return {};
  // The hit may end in the block that has some member's mark. A pin would keep that member's text
  // from being cleared, so it ends before that block.
  const NodeId last = path_[layout_.BlocksFor(tokens) - 1];
  const std::optional<KvMark>& member = tree_.member(last);
  if (member.has_value() && tokens <= member->offset) tokens = tree_.depth(last);
  return PinPath(tokens, terms);
}

KvPin KvPins::Pin(const BlockHash& root, const BlockHash& hash, KvPinTerms terms) {
  const std::optional<NodeId> node = tree_.FindNode(root, hash);
  if (!node.has_value() || tree_.is_cleared(*node)) return {};
  path_.clear();
  for (NodeId at = *node; !tree_.is_root(at); at = tree_.parent(at)) path_.push_back(at);
  std::reverse(path_.begin(), path_.end());
  return PinPath(tree_.end(*node), terms);
}

// Larger shares end when pins hold a quarter of the memory, which leaves room for the small ones.
uint32_t KvPins::CountShares(uint32_t owner_count) const {
  constexpr uint32_t kFewOwners = 16;
  const KvBudget& budget = blocks_.budget();
  bool few = pins_.size() < kMaxPins / 2;
  uint64_t bytes = 0;
  for (uint32_t group = 0; group < layout_.stored_group_count(); ++group) {
    few &= pinned_[group] <= blocks_.block_count(group) / 4;
    bytes += pinned_[group] * budget.block_bytes(group);
  }
  return few && bytes <= budget.total_bytes() / 4 ? std::min(owner_count, kFewOwners) : owner_count;
}

// A key's owner changes when it joins or leaves a group, but pins that share blocks need the same one.
uint32_t KvPins::OwnerUnder(NodeId root, uint32_t owner) const {
  const auto root_of = [this](const Record& pin) { return tree_.root(pin.node); };
  const auto earlier = std::ranges::find(pins_, root, root_of);
  return earlier != pins_.end() ? earlier->owner : owner;
}

// Pins the longest hit within the first `cached_tokens` tokens of the nodes in path_.
KvPin KvPins::PinPath(uint32_t cached_tokens, KvPinTerms terms) {
  if (cached_tokens == 0) return {};
  const NodeId last = path_[layout_.BlocksFor(cached_tokens) - 1];
  const uint32_t token_count = CutToHit(tree_, layout_, cached_tokens, &path_);
  if (token_count == 0) return {};
  terms.owner = OwnerUnder(tree_.root(last), terms.owner);
  // Few blocks have a state. The pin still has the name that was asked for, by which it is ended.
  Record pin{layout_.has_states() ? last : path_.back(), token_count, terms.until, terms.owner};
  const ByGroup& own = pinned_by_owner_[terms.owner];
  const uint32_t shares = CountShares(terms.owner_count);
  const auto share_of = [&](uint64_t room) {
    return std::max(room / shares, room * terms.share_count / terms.owner_count);
  };
  const auto limit = [&](uint32_t group) {
    const uint32_t half = blocks_.block_count(group) / 2;
    return std::min(static_cast<uint32_t>(share_of(half)), half - (pinned_[group] - own[group]));
  };
  KvPin result{KvPinOutcome::kPinned, tree_.hash(pin.node), token_count,
               layout_.BlocksFor(tree_.end(pin.node)), limit(0)};
  const std::optional<size_t> known = IndexOf(pin.node);
  // One that ends earlier in the same block needs earlier window blocks.
  if (known.has_value() && !layout_.has_states()) {
    pin.tokens = std::min(pin.tokens, pins_[*known].tokens);
  }
  const auto own_pins = std::count_if(
      pins_.begin(), pins_.end(), [&](const Record& each) { return each.owner == terms.owner; });
  if (!known.has_value() &&
      (pins_.size() == kMaxPins ||
       std::cmp_greater_equal(own_pins, std::max<uint64_t>(1, share_of(kMaxPins))))) {
    result.outcome = KvPinOutcome::kTooMany;
    return result;
  }
  ByGroup held = own;
  const KvBudget& budget = blocks_.budget();
  uint64_t own_bytes = 0, held_bytes = 0, others_bytes = 0;
  ForEachBlock(pin, [&](uint32_t group, BlockId id) {
    if (pin_count(group, id) == 0) ++held[group];
    own_bytes += budget.block_bytes(group);
  });
  for (uint32_t group = 0; group < layout_.stored_group_count(); ++group) {
    held_bytes += held[group] * budget.block_bytes(group);
    others_bytes += (pinned_[group] - own[group]) * budget.block_bytes(group);
    if (held[group] <= std::max(own[group], limit(group))) continue;
    result.outcome = KvPinOutcome::kOverLimit;
    result.limit = limit(group);
    result.of_states = group == layout_.state_group();
    result.of_window = !result.of_states && layout_.groups[group].window != 0;
    result.blocks = result.of_states ? 1 : result.blocks - layout_.FirstNeeded(group, pin.tokens);
    return result;
  }
  const uint64_t half = budget.total_bytes() / 2;
  if (held != own && held_bytes > std::min(share_of(half), half - others_bytes)) {
    result.outcome = KvPinOutcome::kOverLimit;
    result.blocks = static_cast<uint32_t>((own_bytes - 1) / budget.block_bytes(0) + 1);
    return result;
  }
  if (known.has_value()) End(*known);
  Begin(pin);
  return result;
}

std::vector<KvPinEntry> KvPins::List() const {
  std::vector<KvPinEntry> entries;
  for (const Record& pin : pins_) {
    entries.push_back(
        {tree_.hash(tree_.root(pin.node)), tree_.hash(pin.node), pin.until, pin.owner});
  }
  return entries;
}

bool KvPins::Unpin(const BlockHash& root, const BlockHash& hash) {
  const std::optional<size_t> index = IndexOf(tree_.FindNode(root, hash).value_or(kNoNode));
  if (index.has_value()) End(*index);
  return index.has_value();
}

void KvPins::EndUnder(std::span<const BlockHash> roots) {
  for (size_t i = pins_.size(); i-- > 0;) {
    if (tree_.IsUnderAny(pins_[i].node, roots)) End(i);
  }
}

std::optional<BlockHash> KvPins::Unpin(const KvPrompt& prompt) {
  const std::optional<NodeId> root = tree_.FindRoot(prompt.root);
  if (!root.has_value()) return std::nullopt;
  path_.clear();
  FollowBlocks(tree_, prompt, &path_);
  const uint32_t followed = static_cast<uint32_t>(path_.size()) * layout_.block_tokens;
  const std::span<const TokenId> rest = prompt.tokens.subspan(followed);
  const auto lies_on_prompt = [&](NodeId node) {
    const uint32_t depth = tree_.depth(node);
    if (depth < followed) return path_[depth / layout_.block_tokens] == node;
    // A pin may end inside a block that continues with other tokens than the prompt.
    const std::span<const TokenId> tokens = tree_.tokens(node);
    // The reply would confirm a guess at the text behind another member's mark.
    if (tree_.open_tokens(node).size() < tokens.size()) return false;
    return tree_.parent(node) == (path_.empty() ? *root : path_.back()) && !rest.empty() &&
           std::equal(rest.begin(), rest.begin() + std::min(rest.size(), tokens.size()),
                      tokens.begin());
  };
  std::optional<size_t> deepest;
  for (size_t i = 0; i < pins_.size(); ++i) {
    if (!lies_on_prompt(pins_[i].node)) continue;
    if (!deepest || tree_.depth(pins_[i].node) > tree_.depth(pins_[*deepest].node)) deepest = i;
  }
  if (!deepest.has_value()) return std::nullopt;
  const BlockHash name = tree_.hash(pins_[*deepest].node);
  End(*deepest);
  return name;
}

void KvPins::Expire(TimeUs now) {
  if (now < next_expiry_) return;
  next_expiry_ = kNever;
  for (size_t i = pins_.size(); i > 0; --i) {
    if (pins_[i - 1].until <= now) {
      End(i - 1);
    } else {
      next_expiry_ = std::min(next_expiry_, pins_[i - 1].until);
    }
  }
}

bool KvPins::DropFirst() {
  if (pins_.empty()) return false;
  const auto first =
      std::min_element(pins_.begin(), pins_.end(),
                       [](const Record& a, const Record& b) { return a.until < b.until; });
  End(static_cast<size_t>(first - pins_.begin()));
  return true;
}

TimeUs KvPins::expiry(NodeId node) const {
  const std::optional<size_t> index = IndexOf(node);
  return index.has_value() ? pins_[*index].until : 0;
}

void KvPins::CheckInvariants() const {
  std::vector<std::vector<uint16_t>> counts;
  counts.reserve(pin_counts_.size());
  for (const std::vector<uint16_t>& group : pin_counts_) counts.emplace_back(group.size(), 0);
  ByGroup pinned{};
  for (const Record& pin : pins_) {
    ForEachBlock(pin, [&](uint32_t group, BlockId id) {
      if (counts[group][Index(id)]++ == 0) ++pinned[group];
    });
  }
  KV_CHECK(counts == pin_counts_);
  KV_CHECK(pinned == pinned_);
  for (uint32_t group = 0; group < layout_.stored_group_count(); ++group) {
    uint32_t by_owners = 0;
    for (const auto& [number, owner] : pinned_by_owner_) by_owners += owner[group];
    KV_CHECK_EQ(by_owners, pinned[group]);
    KV_CHECK_LE(pinned[group], blocks_.block_count(group) / 2);
  }
}

}  // namespace kvasir
