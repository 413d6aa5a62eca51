// StoreAnswers: which blocks of one prompt each store has, and which stretch is worth loading.
//
// A hole is a stretch of blocks that no store has. A block that a store has listed but not delivered
// is struck from its answer, and so becomes a hole too.
//
// `cached` is always the number of the prompt's blocks that need not be computed.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_ANSWERS_H_
#define KVASIR_ENGINE_STORES_STORE_ANSWERS_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "engine/stores/store_prices.h"
#include "kv/layout.h"
#include "request/store_skips.h"

namespace kvasir {

// The end of the longest prefix of at most `most` blocks that a store can complete, given `cached`
// blocks in the cache. `held` is the store's answer, as StoreReplies::Found::groups. With states,
// `cached` ends at a checkpoint, and the cache may have the KV of more: `kv_blocks`.
uint32_t StoredPrefixEnd(const KvLayout& layout, std::span<const uint8_t> held, uint32_t cached,
                         uint32_t most, uint32_t kv_blocks = 0);

class StoreAnswers {
 public:
  // The blocks that one store could load.
  struct Candidate {
    size_t store = 0;
    uint32_t end = 0;
    double patience_us = 0;  // As StorePrices::PatienceUs.
    double gain_us = 0;      // That time, less the time to load them.
  };

  // At most the first `max_blocks` are loaded. With `extra_wait_us`, even a slow store is tried, and may take
  // that much longer than for other prompts. `prices` must outlive it.
  StoreAnswers(const StorePrices& prices, uint32_t max_blocks, double extra_wait_us = 0)
      : prices_(prices),
        max_blocks_(max_blocks),
        extra_wait_us_(extra_wait_us),
        held_(prices.store_count()) {}

  uint32_t max_blocks() const { return max_blocks_; }
  double extra_wait_us() const { return extra_wait_us_; }
  bool HasAnswered(size_t store) const { return held_[store].has_value(); }
  // `held` is as StoreReplies::Found::groups.
  void Set(size_t store, std::vector<uint8_t> held) { held_[store] = std::move(held); }
  // With states, the cache may have the KV of more blocks than are `cached`.
  void set_kv_blocks(uint32_t blocks) { kv_blocks_ = blocks; }
  uint32_t kv_blocks() const { return kv_blocks_; }

  Candidate CandidateOf(size_t store, uint32_t cached) const;
  // The candidate that gains most. Its gain is 0 if computing is faster than every store.
  Candidate Best(uint32_t cached) const;
  // The first block after `cached` from which loading would repay a second lookup; 0: none.
  uint32_t EndOfHole(uint32_t cached) const;
  // The end of the longest prefix whose group 0 the cache and one store have, with or without the
  // windows and the state that a hit needs.
  uint32_t EndOfKv(uint32_t cached) const;

  // Clears the bits `groups` of the blocks [begin, end) in a store's answer.
  void Strike(size_t store, uint32_t begin, uint32_t end, uint8_t groups = UINT8_MAX);

  // Notes why no more was loaded from a store. ReportedSkip chooses among several reasons.
  void Skip(size_t store, StoreSkip why);
  void ClearSkips() { skips_ = {}; }
  const StoreSkips& skips() const { return skips_; }

 private:
  const StorePrices& prices_;
  const uint32_t max_blocks_;
  const double extra_wait_us_;
  uint32_t kv_blocks_ = 0;
  std::vector<std::optional<std::vector<uint8_t>>> held_;  // [store]
  StoreSkips skips_{};
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_ANSWERS_H_
