// KvPins: cached prefixes that clients keep from eviction until a given time.
//
// A pin references the blocks that a hit at its end needs: all blocks of the prefix, and in a group
// with a window those of the last window. With recurrent layers, the hit ends at the prefix's last
// checkpoint, whose state the pin keeps too. Every call sees only what is cached under one root, which
// stands for a tenant, or for a group of them.
//
// Invariant: all pins together hold at most half of the blocks of each group, and of the budget.
// Thread:    engine thread. Only the first pin of an owner allocates.
#ifndef KVASIR_KV_PINS_H_
#define KVASIR_KV_PINS_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/cached_blocks.h"
#include "kv/layout.h"
#include "kv/pin_terms.h"
#include "kv/prefix_search.h"

namespace kvasir {

enum class KvPinOutcome : uint8_t {
  kPinned,
  kNotCached,  // Nothing of the prefix is cached.
  kOverLimit,  // The owner's pins would hold more blocks than its share.
  kTooMany,    // The owner has its share of kMaxPins already.
};
struct KvPin {
  KvPinOutcome outcome = KvPinOutcome::kNotCached;
  BlockHash hash;       // The hash of the last kept block is the pin's name.
  uint32_t tokens = 0;  // The longest hit within what was asked for.
  // The next two are of group 0, or for kOverLimit of the group that is over its limit. If only
  // all groups together are, their bytes are counted in blocks of group 0.
  uint32_t blocks = 0;     // That the pin holds.
  uint32_t limit = 0;      // That the owner's pins together may hold.
  bool of_window = false;  // That group has a window.
  bool of_states = false;  // It is the group of states.
};

struct KvPinEntry {
  BlockHash root;
  BlockHash hash;
  TimeUs until = 0;
  uint32_t owner = 0;
};

class KvPins {
 public:
  static constexpr uint32_t kMaxPins = 256;

  // Both must outlive it. No cached prefix is longer than `max_tokens`.
  KvPins(const KvLayout& layout, CachedBlocks& blocks, uint32_t max_tokens);

  // Keeps the longest cached prefix of the prompt, or the block `hash` and all before it, until a
  // time; for a pin that exists already, changes that time.
  // All pins under one root count towards the owner of the first.
  KvPin Pin(const KvPrompt& prompt, KvPinTerms terms);
  KvPin Pin(const BlockHash& root, const BlockHash& hash, KvPinTerms terms);
  // Ends the pin of that name. False if there is none.
  bool Unpin(const BlockHash& root, const BlockHash& hash);
  // Ends the pin that holds the longest prefix of the prompt; returns its name.
  std::optional<BlockHash> Unpin(const KvPrompt& prompt);

  // Ends all pins under these roots. REQUIRES: they are sorted.
  void EndUnder(std::span<const BlockHash> roots);

  std::vector<KvPinEntry> List() const;

  // Ends the pins whose time is over.
  void Expire(TimeUs now);
  // Ends the pin that would expire first. False if there is none.
  bool DropFirst();

  // How many pins hold a block, and how many blocks of a group are held by any.
  uint32_t pin_count(uint32_t group, BlockId id) const { return pin_counts_[group][Index(id)]; }
  uint32_t pinned_blocks(uint32_t group) const { return pinned_[group]; }
  // When the pin that ends in this node expires; 0 if there is none. O(pins).
  TimeUs expiry(NodeId node) const;

  // Stops the process at the first broken rule. O(blocks): for tests.
  void CheckInvariants() const;

 private:
  // Keeps the path that ends at `node` in group 0, and in the others what a hit of `tokens` needs.
  // Only a pin with a state may have blocks after that hit.
  struct Record {
    NodeId node = kNoNode;
    uint32_t tokens = 0;
    TimeUs until = 0;
    uint32_t owner = 0;
  };
  using ByGroup = std::array<uint32_t, kMaxKvGroups>;

  uint32_t CountShares(uint32_t owner_count) const;
  uint32_t OwnerUnder(NodeId root, uint32_t owner) const;
  KvPin PinPath(uint32_t cached_tokens, KvPinTerms terms);
  template <typename Visit>
  void ForEachBlock(const Record& pin, const Visit& visit) const;
  std::optional<size_t> IndexOf(NodeId node) const;
  void Begin(const Record& pin);
  void End(size_t index);

  const KvLayout& layout_;
  CachedBlocks& blocks_;
  const PrefixTree& tree_;
  std::vector<Record> pins_;
  TimeUs next_expiry_ = kNever;                    // Not later than any pin's.
  std::vector<std::vector<uint16_t>> pin_counts_;  // [group][block]
  ByGroup pinned_{};                               // Blocks with a pin count above 0.
  std::map<uint32_t, ByGroup> pinned_by_owner_;
  std::vector<NodeId> path_;  // Scratch: the nodes of a prefix.
};

}  // namespace kvasir

#endif  // KVASIR_KV_PINS_H_
