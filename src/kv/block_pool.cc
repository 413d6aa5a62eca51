#include "kv/block_pool.h"

#include <utility>

#include "base/check.h"

namespace kvasir {

BlockPool::BlockPool(uint32_t block_count)
    : pins_(block_count, 0), blocks_(block_count), places_(block_count) {
  KV_CHECK_GT(block_count, 0u);
  KV_CHECK_LT(block_count, Index(kNoBlock));
  free_.reserve(block_count);  // The last allocation: Unpin runs inside the step and must not grow.
  for (uint32_t i = 0; i < block_count; ++i) {
    blocks_[i] = BlockId{i};
    places_[i] = i;
  }
}

std::optional<BlockId> BlockPool::Allocate() {
  if (free_count() == 0) return std::nullopt;
  if (free_.empty()) free_.push_back(blocks_[resident_++]);
  const BlockId id = free_.back();
  free_.pop_back();
  // A pinned block on the free list would let two sequences write over each other, and nothing
  // downstream could notice. Stop here instead.
  KV_CHECK_EQ(pins_[Index(id)], 0u);
  pins_[Index(id)] = 1;
  return id;
}

void BlockPool::Pin(BlockId id) {
  KV_CHECK_LT(Index(id), block_count());
  KV_CHECK_GT(pins_[Index(id)], 0u);
  ++pins_[Index(id)];
}

void BlockPool::Unpin(BlockId id) {
  KV_CHECK_LT(Index(id), block_count());
  KV_CHECK_GT(pins_[Index(id)], 0u);
  if (--pins_[Index(id)] == 0) free_.push_back(id);
}

void BlockPool::Shrink(uint32_t count, std::vector<KvShrink::Move>* moves) {
  KV_CHECK_LE(count, free_.size());
  resident_ -= count;
  std::erase_if(free_, [this](BlockId id) { return places_[Index(id)] >= resident_; });
  for (uint32_t place = resident_; place < resident_ + count; ++place) {
    const BlockId used = blocks_[place];
    if (pins(used) == 0) continue;
    const BlockId hole = free_.back();
    free_.pop_back();
    std::swap(blocks_[place], blocks_[places_[Index(hole)]]);
    std::swap(places_[Index(used)], places_[Index(hole)]);
    moves->push_back({used, hole});
  }
}

void BlockPool::CheckInvariants() const {
  std::vector<bool> is_free(block_count(), false);
  for (const BlockId id : free_) {
    KV_CHECK_LT(Index(id), block_count());
    KV_CHECK(!is_free[Index(id)]);
    is_free[Index(id)] = true;
  }
  for (uint32_t i = 0; i < block_count(); ++i) {
    KV_CHECK(places_[i] < resident_ ? is_free[i] == (pins_[i] == 0) : !is_free[i] && pins_[i] == 0);
  }
}

}  // namespace kvasir
