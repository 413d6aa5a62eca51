// The reply to POST /v1/kv/clear, which says truthfully where saved KV may be left.
// Thread: the exchange's strand.
#ifndef KVASIR_API_CACHE_KV_CLEAR_REPLY_H_
#define KVASIR_API_CACHE_KV_CLEAR_REPLY_H_

#include <cstdint>
#include <memory>
#include <vector>

#include "api/call.h"
#include "base/json.h"
#include "kv/block_hash.h"

namespace kvasir {

struct KvClearing {
  std::vector<BlockHash> roots;
  bool all_salts = false;
  uint64_t blocks = 0;    // Removed from the KV memory.
  TimeUs dropped_at = 0;  // When the stores were told, on the model's clock.
};

// Replies when all stores have confirmed that they have dropped the roots, or after two seconds with
// the names of those that have not. `with_responses` are the places that may still have responses.
void ReplyWhenDropped(const ApiCall& call, const std::shared_ptr<KvClearing>& clearing,
                      const Json& with_responses);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_KV_CLEAR_REPLY_H_
