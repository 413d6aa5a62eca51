// The reply to POST /v1/kv/clear, which says truthfully where saved KV may be left.
// Thread: the exchange's strand.
#ifndef KVASIR_API_CACHE_KV_CLEAR_REPLY_H_
#define KVASIR_API_CACHE_KV_CLEAR_REPLY_H_

#include <cstdint>

#include "api/call.h"
#include "kv/block_hash.h"

namespace kvasir {

// Replies when all stores have confirmed that they have dropped `root`, or after two seconds with
// the names of those that have not. `blocks` were removed from the KV memory.
void ReplyWhenDropped(const ApiCall& call, const BlockHash& root, uint64_t blocks);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_KV_CLEAR_REPLY_H_
