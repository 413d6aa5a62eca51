#include "serve/server_needs.h"

#include <algorithm>

#include "engine/stores/store_loader.h"

namespace kvasir {

OpenNeeds ServerNeeds(const SchedulerFlags& scheduler, const RequestMemory& requests,
                      bool has_stores) {
  // What all handlers together may make of their bodies at one time; bench/limits.py measures it. A
  // parent limits the bodies of all its models together, and keeps memory back for them.
  constexpr uint64_t kHandlerBytes = uint64_t{1} << 30;
  OpenNeeds needs = scheduler.speculate.Needs();
  needs.max_sequences = scheduler.max_batch;
  needs.held_prefixes = StoreLoader::kMaxLoading;
  needs.max_logits_rows = std::max(scheduler.max_batch, 64U);
  needs.max_rows = scheduler.max_batch_tokens;
  needs.has_stores = has_stores;
  needs.working_bytes = uint64_t{24} << 20;  // HTTP threads, and what the heap keeps of requests.
  needs.thread_count = 3;                    // The engine, its waker, and read-ahead prefill.
  needs.request_bytes = requests.bytes + (requests.has_parent ? 0 : kHandlerBytes);
  if (requests.grows_for_images && requests.bytes < kRequestMemoryWithImagesBytes) {
    needs.image_request_bytes = kRequestMemoryWithImagesBytes - requests.bytes;
  }
  return needs;
}

}  // namespace kvasir
