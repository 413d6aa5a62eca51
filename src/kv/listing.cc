#include "kv/listing.h"

#include <algorithm>

namespace kvasir {
namespace {

// Blocks that one page of a listing looks at. That takes some 30 microseconds, little beside a step; the
// page of a tenant with few blocks in a large cache may then be empty.
constexpr uint32_t kMaxListedPlaces = 4096;

}  // namespace

BlockHash VeiledName(const BlockHash& name) {
  return DigestOfText({reinterpret_cast<const char*>(name.bytes.data()), name.bytes.size()});
}

bool KvListing::IsOfOtherMember(const BlockHash& member_name, NodeId node) const {
  const std::optional<KvMark>& member = tree_.member(node);
  return member.has_value() && member->name != member_name;
}

bool KvListing::EndsPin(NodeId node) const {
  return pins_.pin_count(0, tree_.block(node, 0)) > 0 && pins_.expiry(node) != 0;
}

KvPage KvListing::List(const BlockHash& root, KvCursor from, std::span<KvCachedEntry> out,
                       const std::optional<BlockHash>& key_group_root) const {
  KvPage page;
  const std::optional<NodeId> key_group_node =
      key_group_root.has_value() ? tree_.FindRoot(*key_group_root) : std::nullopt;
  if ((!tree_.MayOwnNodes(root) && !key_group_node.has_value()) || out.empty()) return page;
  const uint32_t places = tree_.place_count();
  uint32_t place = static_cast<uint32_t>(std::min<uint64_t>(from.at, places));
  for (uint32_t looked_at = 0;
       place < places && looked_at < kMaxListedPlaces && page.count < out.size();
       ++place, ++looked_at) {
    const std::optional<NodeId> node = tree_.node_at(place);
    if (!node.has_value() || tree_.is_cleared(*node)) continue;
    const bool in_key_group = tree_.root(*node) == key_group_node;
    if (!in_key_group && tree_.owning_root(*node) != root) continue;
    const bool is_veiled = IsOfOtherMember(root, *node);
    if (is_veiled && !EndsPin(*node)) continue;
    KvCachedEntry& entry = out[page.count++];
    const BlockId block = tree_.block(*node, 0);
    const uint32_t pins = pins_.pin_count(0, block);
    entry = KvCachedEntry{};
    entry.hash = tree_.hash(*node);
    entry.parent = tree_.hash(tree_.parent(*node));
    if (is_veiled) {
      entry.hash = VeiledName(entry.hash);
      entry.parent = VeiledName(entry.parent);
    }
    entry.depth = tree_.depth(*node);
    entry.tokens = static_cast<uint32_t>(tree_.tokens(*node).size());
    entry.in_key_group = in_key_group;
    entry.uses = tree_.uses(*node);
    entry.last_use = tree_.last_use(*node);
    entry.pinned = pins > 0;
    entry.in_use = blocks_.references(0, block) > pins;
    for (uint32_t group = 0; group < layout_.group_count(); ++group) {
      if (tree_.block(*node, group) != kNoBlock) entry.bytes += layout_.block_bytes(group);
    }
    entry.has_state = layout_.has_states() && tree_.block(*node, layout_.state_group()) != kNoBlock;
    if (entry.has_state) entry.bytes += layout_.state_slot_bytes();
    if (entry.pinned) entry.pinned_until = pins_.expiry(*node);
  }
  if (place < places) page.next = KvCursor{place};
  return page;
}

std::optional<KvMark> KvListing::MemberOf(const BlockHash& root, const BlockHash& hash) const {
  const std::optional<NodeId> node = tree_.FindNode(root, hash);
  return node.has_value() ? tree_.member(*node) : std::nullopt;
}

std::optional<BlockHash> KvListing::RootInMemory(const BlockHash& root,
                                                 const BlockHash& hash) const {
  const std::optional<NodeId> node = tree_.FindNode(root, hash);
  return node.has_value() ? std::optional(tree_.hash(tree_.root(*node))) : std::nullopt;
}

uint32_t KvListing::Tokens(const BlockHash& root, const BlockHash& hash,
                           std::span<TokenId> out) const {
  const std::optional<NodeId> node = tree_.FindNode(root, hash);
  if (!node.has_value()) return 0;
  const std::span<const TokenId> tokens = tree_.tokens(*node);
  const size_t count = std::min(tokens.size(), out.size());
  std::copy_n(tokens.begin(), count, out.begin());
  return static_cast<uint32_t>(count);
}

std::vector<TokenId> KvListing::Prefix(const BlockHash& root, const BlockHash& hash) const {
  const std::optional<NodeId> last = tree_.FindNode(root, hash);
  if (!last.has_value()) return {};
  std::vector<TokenId> tokens(tree_.end(*last));
  for (NodeId node = *last; !tree_.is_root(node); node = tree_.parent(node)) {
    const std::span<const TokenId> own = tree_.tokens(node);
    std::copy(own.begin(), own.end(), tokens.begin() + tree_.depth(node));
  }
  return tokens;
}

std::vector<BlockHash> KvListing::Names(const BlockHash& root, const BlockHash& hash) const {
  const std::optional<NodeId> last = tree_.FindNode(root, hash);
  if (!last.has_value()) return {};
  std::vector<BlockHash> names(layout_.BlocksFor(tree_.end(*last)));
  for (NodeId node = *last; !tree_.is_root(node); node = tree_.parent(node)) {
    names[tree_.depth(node) / layout_.block_tokens] = tree_.hash(node);
  }
  return names;
}

NodeId KvListing::NewestLeafFrom(NodeId node) const {
  while (tree_.has_children(node)) node = tree_.newest_child(node);
  return node;
}

void KvListing::EvictBranch(const BlockHash& root, const BlockHash& hash,
                            std::span<const BlockHash> kept) {
  const std::optional<NodeId> found = tree_.FindNode(root, hash);
  if (!found.has_value()) return;
  NodeId node = NewestLeafFrom(*found);
  while (tree_.unreferenced(node, 0) && !tree_.has_children(node)) {
    const uint32_t index = tree_.depth(node) / layout_.block_tokens;
    if (index < kept.size() && kept[index] == tree_.hash(node)) return;
    const NodeId parent = tree_.parent(node);
    blocks_.Forget(node);
    if (index == 0) return;  // The root may have gone with it.
    node = parent;
  }
}

KvCleared KvListing::Clear(std::span<const BlockHash> roots, KvCursor from,
                           uint32_t max_looked_at) {
  KvCleared cleared;
  pins_.EndUnder(roots);  // On every page, because a client may pin between two of them.
  blocks_.budget().ReleaseFreeBlocks();
  const uint32_t places = tree_.place_count();
  uint32_t place = static_cast<uint32_t>(std::min<uint64_t>(from.at, places));
  for (uint32_t looked_at = 0; place < places && looked_at < max_looked_at; ++place, ++looked_at) {
    if (roots.size() == 1 && !tree_.MayOwnNodes(roots[0])) return cleared;
    std::optional<NodeId> node = tree_.node_at(place);
    if (!node.has_value() || !tree_.IsUnderAny(*node, roots)) continue;
    // Erase from a leaf upwards: the parent may become a leaf, and `place` may be past it already.
    while (node.has_value() && tree_.unreferenced(*node, 0) && !tree_.has_children(*node)) {
      const NodeId parent = tree_.parent(*node);
      const bool last = !tree_.IsUnderAny(parent, roots);
      blocks_.Forget(*node);
      ++cleared.blocks;
      node = last ? std::nullopt : std::optional<NodeId>(parent);
    }
  }
  if (place < places) cleared.next = KvCursor{place};
  return cleared;
}

// Visits each node after its children, so that it is a leaf once they have gone.
void KvListing::EvictCleared(const BlockHash& root) {
  const std::optional<NodeId> top = tree_.FindRoot(root);
  if (!top.has_value()) return;
  blocks_.budget().ReleaseFreeBlocks();
  for (NodeId node = NewestLeafFrom(*top); node != *top;) {
    const NodeId sibling = tree_.older_sibling(node);
    const NodeId next = sibling != kNoNode ? NewestLeafFrom(sibling) : tree_.parent(node);
    const bool is_idle_leaf = tree_.unreferenced(node, 0) && !tree_.has_children(node);
    if (tree_.is_cleared(node) && is_idle_leaf) blocks_.Forget(node);
    node = next;
  }
}

}  // namespace kvasir
