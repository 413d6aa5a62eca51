// What other handlers do with stored responses. Like HandleGetResponse and HandleDeleteResponse, these
// functions need no model. Thread: the exchange's strand, also for `then`, which runs later.
#ifndef KVASIR_API_STORED_RESPONSES_H_
#define KVASIR_API_STORED_RESPONSES_H_

#include <functional>
#include <string>

#include "api/handlers.h"

namespace kvasir {

// Logs a failure. A text that may still reach the store is deleted before `then` gets false.
void StoreResponse(const ApiCall& call, const std::string& cache_salt, const std::string& id,
                   std::string record, std::function<void(bool stored)> then);

// For a parent, before any of its models continues `id`: has a chain of release 0.3.0 copied to the shelf.
// If there is no such response, it fails the call instead, so that no model is loaded in vain.
void FetchOldResponses(const ApiCall& call, const std::string& id, const std::string& cache_salt,
                       std::function<void(const RecordResult& found)> then);

}  // namespace kvasir

#endif  // KVASIR_API_STORED_RESPONSES_H_
