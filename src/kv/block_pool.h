// BlockPool: which KV blocks are free, and how many owners pin each of the others.
//
// Bookkeeping only: KvMemory has the bytes and PrefixTree the names. An owner is a running sequence
// (its BlockTable), the PrefixTree or a client's pin. A block may be evicted only if the tree is
// its only owner.
//
// Each block has a place in memory. Those in the first places are *resident*: they have been written
// since the system last got their memory back. So huge pages stay whole when the pool shrinks.
//
// Invariant: a resident block is either on the free list once or pinned; the others are neither.
// Thread:    engine loop only; no locks, no allocation after construction.
// Source:    PagedAttention, Kwon et al., SOSP 2023 (arXiv:2309.06180), section 4.
#ifndef KVASIR_KV_BLOCK_POOL_H_
#define KVASIR_KV_BLOCK_POOL_H_

#include <cstdint>
#include <optional>
#include <vector>

#include "base/ids.h"
#include "kv/kv_view.h"

namespace kvasir {

class BlockPool {
 public:
  explicit BlockPool(uint32_t block_count);  // REQUIRES: 0 < block_count < Index(kNoBlock).

  // Pins one free block for the caller, or returns nullopt when none is free. Exhaustion is an
  // expected outcome, not an error: the caller evicts or preempts. The block's bytes are stale.
  [[nodiscard]] std::optional<BlockId> Allocate();

  // Adds an owner. REQUIRES: pins(id) > 0; a free block has no content to share.
  void Pin(BlockId id);

  // Removes an owner; the last one frees the block. REQUIRES: pins(id) > 0.
  void Unpin(BlockId id);

  // Gives up the last `count` resident places, and appends the moves that empty them.
  // REQUIRES: so many resident blocks are free. O(those).
  void Shrink(uint32_t count, std::vector<KvShrink::Move>* moves);
  uint32_t resident_count() const { return resident_; }
  uint32_t used_count() const { return resident_ - static_cast<uint32_t>(free_.size()); }

  // REQUIRES for all three: Index(id) < block_count.
  uint32_t pins(BlockId id) const { return pins_[Index(id)]; }
  uint32_t free_count() const { return block_count() - used_count(); }
  uint32_t block_count() const { return static_cast<uint32_t>(pins_.size()); }

  // Crashes on the first broken invariant. O(block_count): for tests and debug builds.
  void CheckInvariants() const;

 private:
  std::vector<uint32_t> pins_;    // [block_count]; 0 means free.
  std::vector<BlockId> free_;     // A stack: the block freed last is still warm in the CPU cache.
  std::vector<BlockId> blocks_;   // [place]
  std::vector<uint32_t> places_;  // [block]
  uint32_t resident_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_KV_BLOCK_POOL_H_
