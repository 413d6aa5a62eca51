// TransitMemory: a gateway's memory for values on their way, and for queued commands.
//
// Invariant: large requests cannot starve smaller ones. Small blocks have a reserve, and a request
//            is refused while a smaller one waits.
// Thread:    any.
#ifndef KVASIR_GATEWAY_TRANSIT_MEMORY_H_
#define KVASIR_GATEWAY_TRANSIT_MEMORY_H_

#include <atomic>
#include <map>

#include "base/clock.h"
#include "base/mutex.h"
#include "store/block_memory.h"

namespace kvasir {

class TransitMemory {
 public:
  static StatusOr<std::shared_ptr<TransitMemory>> Create(size_t bytes);
  TransitMemory(BlockMemory memory, BlockMemory reserve)
      : memory_(std::move(memory)), reserve_(std::move(reserve)) {}

  // nullopt: there is no room now. The request counts as waiting while it is repeated often.
  std::optional<BlockBuffer> Take(size_t bytes, TimeUs now);
  uint64_t refusal_count() const { return refusal_count_; }

 private:
  BlockMemory memory_, reserve_;
  std::atomic<uint64_t> refusal_count_ = 0;
  Mutex mutex_;
  std::map<size_t, TimeUs> waits_until_ KV_GUARDED_BY(mutex_);  // By the request's bytes.
};

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_TRANSIT_MEMORY_H_
