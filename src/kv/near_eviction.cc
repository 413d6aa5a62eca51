#include "kv/near_eviction.h"

namespace kvasir {

std::vector<EvictableBranch> TakeNearEviction(PrefixTree& tree, uint32_t count) {
  std::vector<EvictableBranch> branches;
  uint32_t seen = 0;
  const auto climb = [&](NodeId node) {
    // The blocks above a fork follow the last of its branches. They do not count, but must not come too late.
    uint32_t above_fork = 0;
    for (bool is_in_branch = false; !tree.is_root(node) && tree.unreferenced(node, 0);
         node = tree.parent(node)) {
      const bool is_shared =
          above_fork > 0 ||
          (tree.has_children(node) && tree.older_sibling(tree.newest_child(node)) != kNoNode);
      if ((is_shared ? above_fork : seen)++ >= count) break;
      const bool is_new =
          tree.is_full(node) && !tree.is_cleared(node) && tree.MarkNearEviction(node);
      if (is_shared && !is_new) break;
      if (is_new && !is_in_branch)
        branches.push_back({tree.hash(tree.root(node)), tree.hash(node), 0, tree.member(node)});
      if (is_new) branches.back().first = tree.depth(node) / tree.block_tokens();
      is_in_branch = is_new;
    }
    return seen < count;
  };
  if (count > 0) tree.VisitLeavesByRank(climb);
  return branches;
}

}  // namespace kvasir
