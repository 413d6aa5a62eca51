// Read-only searches for tokens in a PrefixTree.
// Thread: engine thread. Only FollowBlocks may allocate, if `path` has no room left.
#ifndef KVASIR_KV_PREFIX_SEARCH_H_
#define KVASIR_KV_PREFIX_SEARCH_H_

#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "kv/prefix_tree.h"

namespace kvasir {

// A prompt with the names of its full blocks: HashBlocks(root, tokens, block_tokens).
struct KvPrompt {
  BlockHash root;  // Names model, KV format and tenant (RootHash).
  std::span<const TokenId> tokens;
  std::span<const BlockHash> names;
};

// Where a prompt leaves a cached branch.
struct KvDivergence {
  uint32_t at = 0;  // Index of the first token that differs.
  std::array<TokenId, 16>
      cached{};  // How the branch (its newest twig, if it forks) continues there.
  uint32_t cached_count = 0;
};

// Appends to `path` the cached nodes of the prompt's full blocks, from the first on without a gap.
// O(blocks found).
void FollowBlocks(const PrefixTree& tree, const KvPrompt& prompt, std::vector<NodeId>* path);

// The first token at which the prompt leaves the cached branch that it follows longest. nullopt if
// nothing of it is cached, or if it ends or continues where the cached branch ends.
std::optional<KvDivergence> FindDivergence(const PrefixTree& tree, const KvPrompt& prompt);

// Finds the newest cached branch that has the tokens `partial` and then `next` after the full block
// `node`. Writes the tokens that follow them to `out` and returns how many it wrote.
uint32_t FindContinuation(const PrefixTree& tree, NodeId node, std::span<const TokenId> partial,
                          std::span<const TokenId> next, std::span<TokenId> out);

}  // namespace kvasir

#endif  // KVASIR_KV_PREFIX_SEARCH_H_
