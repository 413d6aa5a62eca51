#include "kv/window_ends.h"

#include <algorithm>

namespace kvasir {

uint32_t WindowEnds::WorthOf(const KvLayout& layout, uint32_t group, uint32_t index) const {
  if (layout.groups[group].window == 0) return 0;
  uint32_t worth = 0;
  for (const uint32_t end : {system, fork, prompt, answer}) {
    // A hit may end a little earlier: at the border of a block, if it comes from a store or keys
    // are staged, or because the last tokens were cut differently when the text was sent back.
    const uint32_t first = layout.FirstNeeded(group, end - std::min(end, layout.block_tokens));
    const uint32_t last = layout.BlocksFor(end);
    if (index < first || index >= last) continue;
    const uint32_t saved = end > system ? end - system : end;
    worth = std::max({worth, saved / (last - first), 1U});
  }
  return worth;
}

}  // namespace kvasir
