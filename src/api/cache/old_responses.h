// Reads and removes the responses of release 0.3.0, which are values among their model's KV blocks.
// REQUIRES: the calls have a model. Thread: the exchange's strand, also for `then`, which runs later.
#ifndef KVASIR_API_CACHE_OLD_RESPONSES_H_
#define KVASIR_API_CACHE_OLD_RESPONSES_H_

#include <functional>
#include <string>

#include "api/call.h"

namespace kvasir {

// `then` gets the record, or an empty string. A response from before `cleared_at`, in Unix time, is
// removed instead: that clear may have reached only other models. A store that is down is a miss, as
// for any block, so that a cache's failure does not put every unknown id in doubt.
void FindOldResponse(const ApiCall& call, const std::string& cache_salt, const std::string& id,
                     TimeUs cleared_at, std::function<void(StatusOr<std::string>)> then);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_OLD_RESPONSES_H_
