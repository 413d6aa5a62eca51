// KvListing: lists or clears what one tenant has cached, in pages that fit between two steps.
//
// Every call sees and touches only what is cached under the roots that it names. A root stands for
// the tenant, or for its group. A tenant also has its chats' blocks behind a named prompt.
// Thread: engine thread. Nothing allocates.
#ifndef KVASIR_KV_LISTING_H_
#define KVASIR_KV_LISTING_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/cached_blocks.h"
#include "kv/layout.h"
#include "kv/pins.h"

namespace kvasir {

// A cached block, as listed. All of these are names and counts, no text.
struct KvCachedEntry {
  BlockHash hash;
  BlockHash parent;           // Name of the block before it, or the root's.
  uint32_t depth = 0;         // Tokens before it.
  uint32_t tokens = 0;        // Tokens in this block.
  uint64_t bytes = 0;         // In all groups.
  bool in_key_group = false;  // It lies under the root of the tenant's group.
  bool has_state = false;     // A checkpoint lies at its end, and counts in `bytes`.
  uint32_t uses = 0;          // Sequences that had it, including the one that computed it.
  TimeUs last_use = 0;        // When a sequence last began or ended to use it.
  bool in_use = false;        // A running sequence has it.
  bool pinned = false;        // It lies on the path of a pin.
  TimeUs pinned_until = 0;    // Expiry of the pin that ends in this block; 0: no such pin.
};

// How far a listing or a clearing has come. Begin with {}.
struct KvCursor {
  uint64_t at = 0;
};
struct KvPage {
  uint32_t count = 0;            // Entries written; may be 0 although more follow.
  std::optional<KvCursor> next;  // nullopt: the listing is complete.
};
struct KvCleared {
  uint32_t blocks = 0;           // In group 0.
  std::optional<KvCursor> next;  // nullopt: the clearing is complete.
};

// Stands for the name of a block behind another member's mark. With the real names of a block and its
// parent, one could try guesses at its tokens until their hash fits.
BlockHash VeiledName(const BlockHash& name);

class KvListing {
 public:
  // All must outlive it.
  KvListing(const KvLayout& layout, CachedBlocks& blocks, KvPins& pins)
      : layout_(layout), blocks_(blocks), tree_(blocks.tree()), pins_(pins) {}

  // Writes at most out.size() entries, and looks at a bounded number of blocks. A block that stays
  // cached from the first page to the last is listed once, in no particular order.
  // Under `group_root` it lists the shared blocks, those behind the member mark that has the name
  // `root`, and the last block of each pin, so that any member can end that pin. Behind another
  // member's mark, such a block and its parent have their VeiledName.
  KvPage List(const BlockHash& root, KvCursor from, std::span<KvCachedEntry> out,
              const std::optional<BlockHash>& key_group_root = std::nullopt) const;
  // The member mark that lies in a cached block or before it.
  std::optional<KvMark> MemberOf(const BlockHash& root, const BlockHash& hash) const;
  // The root with which a cached block's prefix begins: `root`, or that of a named prompt.
  std::optional<BlockHash> RootInMemory(const BlockHash& root, const BlockHash& hash) const;
  // Copies the tokens of a cached block, at most out.size(); 0 if it is not cached any more.
  uint32_t Tokens(const BlockHash& root, const BlockHash& hash, std::span<TokenId> out) const;
  // All tokens up to the end of a cached block; empty if it is not cached. This one allocates.
  std::vector<TokenId> Prefix(const BlockHash& root, const BlockHash& hash) const;
  // The names of the blocks up to a cached one; empty if it is not cached. This one allocates too.
  std::vector<BlockHash> Names(const BlockHash& root, const BlockHash& hash) const;
  // Evicts the newest branch through a cached block, from its end back to where a sequence, a pin,
  // another branch or the prefix with the names `kept` needs it.
  void EvictBranch(const BlockHash& root, const BlockHash& hash, std::span<const BlockHash> kept);
  // Ends the root's pins, and evicts what no sequence uses, in pages that look at `max_looked_at`
  // blocks each. KvCache::HideUsed takes care of the rest.
  KvCleared Clear(const BlockHash& root, KvCursor from, uint32_t max_looked_at) {
    return Clear({&root, 1}, from, max_looked_at);
  }
  // The same for several roots in one pass. REQUIRES: they are sorted.
  KvCleared Clear(std::span<const BlockHash> roots, KvCursor from, uint32_t max_looked_at);
  // Evicts the root's cleared nodes that no sequence uses any more. O(blocks of the root).
  void EvictCleared(const BlockHash& root);

 private:
  NodeId NewestLeafFrom(NodeId node) const;
  bool IsOfOtherMember(const BlockHash& member_name, NodeId node) const;
  bool EndsPin(NodeId node) const;

  const KvLayout& layout_;
  CachedBlocks& blocks_;
  const PrefixTree& tree_;
  KvPins& pins_;
};

}  // namespace kvasir

#endif  // KVASIR_KV_LISTING_H_
