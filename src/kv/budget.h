// KvBudget: block pools of different block sizes that share one budget of bytes.
//
// A pool has ids for as many blocks as it may ever get. Only its used blocks count, so the shares
// of the pools follow the load. Free blocks keep their memory until another pool needs it.
//
// Invariant: the used blocks are within total_bytes. After the last Shrink, so are all resident ones.
// Thread:    engine thread. Nothing allocates after construction.
#ifndef KVASIR_KV_BUDGET_H_
#define KVASIR_KV_BUDGET_H_

#include <algorithm>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "kv/block_pool.h"
#include "kv/kv_view.h"

namespace kvasir {

class KvBudget {
 public:
  struct Pool {
    uint32_t block_count = 0;
    uint64_t block_bytes = 0;  // 0: its memory lies outside the budget.
  };
  // `shared_bytes` 0 stands for a fixed division, in which all pools can be full at once.
  KvBudget(std::span<const Pool> pools, uint64_t shared_bytes);

  BlockPool& pool(uint32_t index) { return pools_[index]; }
  const BlockPool& pool(uint32_t index) const { return pools_[index]; }
  uint64_t block_bytes(uint32_t index) const { return block_bytes_[index]; }
  // How many more blocks of a pool fit into the limit.
  uint32_t free_count(uint32_t index) const;

  bool shared() const { return shared_; }
  uint64_t total_bytes() const { return total_bytes_; }
  uint64_t used_bytes() const;
  uint64_t resident_bytes() const;
  // Only referenced blocks may take memory beyond the limit.
  uint64_t limit_bytes() const { return limit_bytes_; }
  void set_limit_bytes(uint64_t bytes) { limit_bytes_ = std::min(bytes, total_bytes_); }

  // Lets Shrink give up the memory of all blocks that are free now.
  void ReleaseFreeBlocks() { releases_ = true; }
  // The next memory to give back, valid until the next call; nullopt if there is none.
  std::optional<KvShrink> Shrink();

 private:
  std::vector<BlockPool> pools_;
  std::vector<uint64_t> block_bytes_;  // [pool]
  std::vector<KvShrink::Move> moves_;
  const bool shared_;
  uint64_t total_bytes_;
  uint64_t limit_bytes_;
  bool releases_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_KV_BUDGET_H_
