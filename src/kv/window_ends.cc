#include "kv/window_ends.h"

#include <algorithm>

#include "kv/cached_blocks.h"

namespace kvasir {

uint32_t WindowEnds::WorthOf(const KvLayout& layout, uint32_t group, uint32_t index) const {
  const uint32_t window = layout.groups[group].window;
  if (window == 0) return 0;
  uint32_t worth = 0;
  const auto keep = [&](uint32_t end) {
    // A hit may end a little earlier: at the border of a block, if it comes from a store or keys
    // are staged, or because the last tokens were cut differently when the text was sent back.
    const uint32_t first = layout.FirstNeeded(group, end - std::min(end, layout.block_tokens));
    const uint32_t last = layout.BlocksFor(end);
    if (index < first || index >= last) return;
    const uint32_t saved = end > places.system_tokens ? end - places.system_tokens : end;
    worth = std::max({worth, saved / (last - first), kSpareWorth + 1});
  };
  keep(places.system_tokens);
  keep(fork);
  if (!places.continued) return std::min(worth, kSpareWorth);
  for (const uint32_t mark : places.marks) keep(mark);
  for (const uint32_t end :
       {places.question_tokens, places.turn_tokens, places.header_tokens, prompt, answer}) {
    keep(end);
  }
  const bool near_prompt_end =
      index >= layout.FirstNeeded(group, prompt - std::min(prompt, window)) &&
      index < layout.BlocksFor(prompt);
  if (near_prompt_end) worth = std::max(worth, kSpareWorth);
  return worth;
}

}  // namespace kvasir
