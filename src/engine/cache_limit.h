// CacheLimit: how much memory the KV cache may keep while other programs leave the machine short.
//
// The limit is what the cache has, plus what the machine can spare beyond a reserve. Before it falls
// below the blocks in use, the stores get a few seconds to save them.
// It does no I/O: it gets the readings and the time as arguments. Thread: one.
#ifndef KVASIR_ENGINE_CACHE_LIMIT_H_
#define KVASIR_ENGINE_CACHE_LIMIT_H_

#include <cstdint>

#include "base/clock.h"

namespace kvasir {

class CacheLimit {
 public:
  struct Reading {
    uint64_t available_bytes = 0;  // What the process could still get.
    uint64_t resident_bytes = 0;   // These two are the cache's, as in KvBudget.
    uint64_t used_bytes = 0;
    bool saving = false;  // Blocks wait for a store.
  };

  CacheLimit(uint64_t budget_bytes, uint64_t reserve_bytes)
      : budget_bytes_(budget_bytes), reserve_bytes_(reserve_bytes) {}

  // Returns the limit until the next reading.
  uint64_t Follow(const Reading& reading, TimeUs now);
  TimeUs next_reading() const { return next_reading_; }
  // Blocks will be evicted soon, so nothing should be withheld from the stores.
  bool waits_for_stores() const { return short_since_ != kNever; }

 private:
  const uint64_t budget_bytes_;
  const uint64_t reserve_bytes_;
  TimeUs next_reading_ = 0;
  TimeUs short_since_ = kNever;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_CACHE_LIMIT_H_
