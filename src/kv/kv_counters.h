// What a KvCache counts and holds, for metrics and reports. Values.
#ifndef KVASIR_KV_KV_COUNTERS_H_
#define KVASIR_KV_KV_COUNTERS_H_

#include <array>
#include <cstdint>

#include "kv/layout.h"

namespace kvasir {

// Totals since KvCache::Create.
struct KvCounters {
  uint64_t queries = 0;       // Open calls that found a place.
  uint64_t query_tokens = 0;  // Their prompt tokens.
  uint64_t hits = 0;          // Open calls that reused anything.
  uint64_t hit_tokens = 0;    // The tokens that they reused.
  uint64_t committed_tokens = 0;
  uint64_t published_blocks = 0;  // Full blocks of group 0 that got a name.
  uint64_t duplicate_blocks =
      0;                      // Full blocks that were computed although they were cached already.
  uint64_t copies = 0;        // Blocks copied before writing, all groups.
  uint64_t taken_leaves = 0;  // Cached partial blocks that were continued in place.
  uint64_t failed_reserves = 0;
  uint64_t dropped_pins = 0;                       // For a sequence that ran alone.
  std::array<uint64_t, kMaxKvGroups> evictions{};  // Blocks, by group.
};

// The memory of the moment, in bytes of all groups.
struct KvUsage {
  uint64_t total = 0;      // total = reserved + free.
  uint64_t reserved = 0;   // Held by sequences or cached.
  uint64_t used = 0;       // Part of `reserved`: slots that hold the KV of a token.
  uint64_t evictable = 0;  // Part of `reserved`: cached, and used by no sequence or pin.
  uint64_t pinned = 0;     // Part of `reserved`: kept by pins.
  uint64_t resident = 0;   // Taken from the system: `reserved`, and free blocks that were written.
  uint64_t limit = 0;      // As KvCache::SetLimit.
  uint64_t wasted() const { return reserved - used; }  // Reserved slots without a token.
};

// Totals since construction.
struct CheckpointCounters {
  uint64_t taken = 0;    // States that were computed and entered the tree.
  uint64_t skipped = 0;  // Wanted, but there was no slot.
};

}  // namespace kvasir

#endif  // KVASIR_KV_KV_COUNTERS_H_
