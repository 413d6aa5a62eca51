// OwnBlocks: the blocks of a chat that follow a named prompt (docs/dev/NAMED_PROMPTS.md).
//
// In memory, the whole chat lies under the prompt's root. Stores can only erase whole roots, so they
// get these blocks under the sender's own root, where its clear finds them. A value.
#ifndef KVASIR_ENGINE_STORES_OWN_BLOCKS_H_
#define KVASIR_ENGINE_STORES_OWN_BLOCKS_H_

#include <algorithm>
#include <cstdint>
#include <optional>
#include <span>

#include "kv/block_hash.h"

namespace kvasir {

struct OwnBlocks {
  static OwnBlocks Of(std::span<const KvMark> marks, uint32_t block_tokens) {
    const KvMark* const mark = FindMemberMark(marks);
    if (mark == nullptr || !mark->follows_named_prompt) return {};
    return {mark->name, mark->offset / block_tokens};
  }

  // The sender's root if that block is one of them.
  std::optional<BlockHash> RootOf(uint32_t block) const {
    return block >= first ? root : std::nullopt;
  }
  // For a list of names that begins with that block.
  OwnBlocks From(uint32_t block) const { return {root, first - std::min(first, block)}; }
  // For a list of names that all belong to that block, as those of its tails or of its state do.
  OwnBlocks Within(uint32_t block) const { return {RootOf(block)}; }

  std::optional<BlockHash> root = {};  // nullopt: there are none.
  uint32_t first = 0;                  // In blocks.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_OWN_BLOCKS_H_
