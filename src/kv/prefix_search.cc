#include "kv/prefix_search.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {
namespace {

// FindContinuation is called for each sequence and step: of many branches it looks at the newest.
constexpr uint32_t kMaxBranches = 32;

// The node of the prompt's full block `index` below `parent`.
std::optional<NodeId> ChildOf(const PrefixTree& tree, const KvPrompt& prompt, NodeId parent,
                              size_t index) {
  const size_t block_tokens = tree.block_tokens();
  const std::optional<NodeId> child = tree.FindChild(
      parent, prompt.names[index], prompt.tokens.subspan(index * block_tokens, block_tokens));
  const bool is_hidden = child.has_value() && tree.is_cleared(*child) && !prompt.is_cleared;
  return is_hidden ? std::nullopt : child;
}

// The tokens of the prompt's block at `begin` that may match a part of another block. From a mark
// on, equal tokens do not mean equal KV.
std::span<const TokenId> ComparableTokens(const PrefixTree& tree, const KvPrompt& prompt,
                                          size_t begin) {
  const size_t count = std::min<size_t>(prompt.tokens.size() - begin, tree.block_tokens());
  return prompt.tokens.subspan(begin, TokensBeforeMark(prompt.marks, begin, count));
}

}  // namespace

void FollowBlocks(const PrefixTree& tree, const KvPrompt& prompt, std::vector<NodeId>* path) {
  KV_CHECK_EQ(prompt.names.size(), prompt.tokens.size() / tree.block_tokens());
  std::optional<NodeId> node = tree.FindRoot(prompt.root);
  for (size_t i = 0; node.has_value() && i < prompt.names.size(); ++i) {
    node = ChildOf(tree, prompt, *node, i);
    if (node.has_value()) path->push_back(*node);
  }
}

uint32_t CutToWindows(const PrefixTree& tree, const KvLayout& layout, uint32_t token_count,
                      std::vector<NodeId>* path) {
  for (uint32_t group = 1; group < layout.group_count();) {
    const uint32_t first = layout.FirstNeeded(group, token_count);
    uint32_t end = layout.BlocksFor(token_count);
    while (end > first && tree.block((*path)[end - 1], group) != kNoBlock) --end;
    if (end <= first) {
      ++group;
      continue;
    }
    // Block end - 1 is missing, and every n beyond its begin needs it too: the first block that such
    // an n needs lies at or before it. Fewer tokens need other blocks: begin again with group 1.
    token_count = (end - 1) * layout.block_tokens;
    group = 1;
  }
  path->resize(layout.BlocksFor(token_count), kNoNode);
  return token_count;
}

uint32_t CutToHit(const PrefixTree& tree, const KvLayout& layout, uint32_t token_count,
                  std::vector<NodeId>* path) {
  if (!layout.has_states()) return CutToWindows(tree, layout, token_count, path);
  while (true) {
    uint32_t blocks = token_count / layout.block_tokens;
    while (blocks > 0 && tree.block((*path)[blocks - 1], layout.state_group()) == kNoBlock)
      --blocks;
    token_count = CutToWindows(tree, layout, blocks * layout.block_tokens, path);
    if (token_count == blocks * layout.block_tokens) return token_count;
  }
}

uint32_t FindCachedTokens(const PrefixTree& tree, const KvLayout& layout, const KvPrompt& prompt,
                          size_t limit, std::vector<NodeId>* path) {
  path->clear();
  if (limit == 0) return 0;
  FollowBlocks(tree, prompt, path);
  size_t token_count = path->size() * layout.block_tokens;
  // K and V of a token depend on the tokens before it only, so the first slots of a block serve every
  // prompt that begins like it; but staged keys are quantized a unit at a time.
  const std::optional<NodeId> root = tree.FindRoot(prompt.root);
  if (root.has_value() && !layout.staged()) {
    const auto partial =
        tree.LongestPartialMatch(path->empty() ? *root : path->back(),
                                 ComparableTokens(tree, prompt, token_count), prompt.is_cleared);
    if (partial.has_value()) {
      path->push_back(partial->node);
      token_count += partial->token_count;
    }
  }
  token_count = std::min(token_count, limit);
  if (layout.staged()) token_count -= token_count % layout.block_tokens;
  return static_cast<uint32_t>(token_count);
}

uint32_t FindPrefix(const PrefixTree& tree, const KvLayout& layout, const KvPrompt& prompt,
                    size_t limit, std::vector<NodeId>* path) {
  return CutToHit(tree, layout, FindCachedTokens(tree, layout, prompt, limit, path), path);
}

std::optional<KvDivergence> FindDivergence(const PrefixTree& tree, const KvPrompt& prompt) {
  const std::optional<NodeId> root = tree.FindRoot(prompt.root);
  if (!root.has_value()) return std::nullopt;
  NodeId node = *root;
  size_t blocks = 0;
  for (; blocks < prompt.names.size(); ++blocks) {
    const std::optional<NodeId> child = ChildOf(tree, prompt, node, blocks);
    if (!child.has_value()) break;
    node = *child;
  }
  const size_t followed = blocks * tree.block_tokens();
  const std::span<const TokenId> rest = prompt.tokens.subspan(followed);
  uint32_t shared = 0;
  NodeId next = tree.newest_child(node);
  if (const auto partial =
          tree.LongestPartialMatch(node, ComparableTokens(tree, prompt, followed))) {
    next = partial->node;
    shared = partial->token_count;
  }
  if (next == kNoNode || tree.is_cleared(next) || followed + shared == 0) return std::nullopt;
  std::span<const TokenId> branch = tree.open_tokens(next).subspan(shared);
  if (branch.empty() || rest.size() == shared) return std::nullopt;
  KvDivergence divergence;
  divergence.at = static_cast<uint32_t>(followed) + shared;
  while (true) {
    for (const TokenId token : branch) {
      if (divergence.cached_count == divergence.cached.size()) return divergence;
      divergence.cached[divergence.cached_count++] = token;
    }
    const bool is_at_member_mark = tree.open_tokens(next).size() < tree.tokens(next).size();
    next = tree.newest_child(next);
    if (is_at_member_mark || next == kNoNode || tree.is_cleared(next)) return divergence;
    branch = tree.open_tokens(next);
  }
}

uint32_t FindContinuation(const PrefixTree& tree, NodeId node, std::span<const TokenId> partial,
                          std::span<const TokenId> next, std::span<TokenId> out) {
  // A child must begin with what is left of `partial` and `next`.
  const size_t wanted_count = partial.size() + next.size();
  const auto wanted = [&](size_t i) {
    return i < partial.size() ? partial[i] : next[i - partial.size()];
  };
  size_t followed = 0;
  const auto continues = [&](std::span<const TokenId> tokens) {
    for (size_t i = 0; i < tokens.size() && followed + i < wanted_count; ++i) {
      if (tokens[i] != wanted(followed + i)) return false;
    }
    return tokens.size() == tree.block_tokens() || followed + tokens.size() > wanted_count;
  };
  uint32_t count = 0;
  while (count < out.size()) {
    NodeId child = tree.newest_child(node);
    for (uint32_t scanned = 0; child != kNoNode && !continues(tree.tokens(child));) {
      child = ++scanned < kMaxBranches ? tree.older_sibling(child) : kNoNode;
    }
    if (child == kNoNode) break;
    const std::span<const TokenId> tokens = tree.tokens(child);
    const size_t skipped = std::min(tokens.size(), wanted_count - followed);
    followed += skipped;
    for (const TokenId token : tokens.subspan(skipped)) {
      if (count < out.size()) out[count++] = token;
    }
    node = child;
  }
  return count;
}

}  // namespace kvasir
