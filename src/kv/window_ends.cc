#include "kv/window_ends.h"

#include <algorithm>

#include "kv/cached_blocks.h"

namespace kvasir {

uint32_t WindowEnds::WorthOf(const KvLayout& layout, uint32_t group, uint32_t index) const {
  const uint32_t window = layout.groups[group].window;
  if (window == 0) return 0;
  const bool near_prompt_end =
      index >= layout.FirstNeeded(group, prompt - std::min(prompt, window)) &&
      index < layout.BlocksFor(prompt);
  uint32_t worth = near_prompt_end ? kSpareWorth : 0;
  for (const uint32_t end : {system, fork, prompt, answer}) {
    // A hit may end a little earlier: at the border of a block, if it comes from a store or keys
    // are staged, or because the last tokens were cut differently when the text was sent back.
    const uint32_t first = layout.FirstNeeded(group, end - std::min(end, layout.block_tokens));
    const uint32_t last = layout.BlocksFor(end);
    if (index < first || index >= last) continue;
    const uint32_t saved = end > system ? end - system : end;
    worth = std::max({worth, saved / (last - first), kSpareWorth + 1});
  }
  return worth;
}

}  // namespace kvasir
