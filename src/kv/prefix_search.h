// Read-only searches for tokens in a PrefixTree.
// Thread: engine thread. Nothing allocates, unless `path` has no room left.
#ifndef KVASIR_KV_PREFIX_SEARCH_H_
#define KVASIR_KV_PREFIX_SEARCH_H_

#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "kv/layout.h"
#include "kv/prefix_tree.h"
#include "kv/prompt_places.h"

namespace kvasir {

// A view of a prompt, with the names of its full blocks: HashBlocks(root, tokens, ..., marks).
struct KvPrompt {
  BlockHash root;  // Names model, KV format and tenant (RootHash).
  std::span<const TokenId> tokens;
  std::span<const BlockHash> names;
  PromptPlaces places = {};
  std::span<const KvMark> marks = {};
  bool counted = true;                   // In the cache's look-ups and hits.
  uint32_t max_hit_tokens = UINT32_MAX;  // The later ones must be computed, cached or not.
  // Its root has been cleared since its request began. It finds cleared nodes, and adds only such.
  bool is_cleared = false;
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

// The longest prefix of at most `limit` tokens whose KV group 0 has. `path` begins with its nodes.
uint32_t FindCachedTokens(const PrefixTree& tree, const KvLayout& layout, const KvPrompt& prompt,
                          size_t limit, std::vector<NodeId>* path);

// The longest such prefix for which every group has the blocks that a hit needs. If the layout has
// states, it ends at a checkpoint. `path` becomes the nodes of that prefix.
uint32_t FindPrefix(const PrefixTree& tree, const KvLayout& layout, const KvPrompt& prompt,
                    size_t limit, std::vector<NodeId>* path);

// The same for the first `token_count` tokens of the nodes in `path`, which is cut to the result.
uint32_t CutToHit(const PrefixTree& tree, const KvLayout& layout, uint32_t token_count,
                  std::vector<NodeId>* path);

// As CutToHit, but the prefix need not have a state.
uint32_t CutToWindows(const PrefixTree& tree, const KvLayout& layout, uint32_t token_count,
                      std::vector<NodeId>* path);

// The first token at which the prompt leaves the cached branch that it follows longest. nullopt if
// nothing of it is cached, or if it ends or continues where the cached branch ends. A branch also ends
// at a member mark that the prompt has not passed, because the text behind it may be another key's.
std::optional<KvDivergence> FindDivergence(const PrefixTree& tree, const KvPrompt& prompt);

// Finds the newest cached branch that has the tokens `partial` and then `next` after the full block
// `node`. Writes the tokens that follow them to `out` and returns how many it wrote.
uint32_t FindContinuation(const PrefixTree& tree, NodeId node, std::span<const TokenId> partial,
                          std::span<const TokenId> next, std::span<TokenId> out);

}  // namespace kvasir

#endif  // KVASIR_KV_PREFIX_SEARCH_H_
