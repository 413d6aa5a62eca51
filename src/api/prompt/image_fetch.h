// Fetches the images that a chat names by URL, before its handler reads the request.
//
// Every request fetches its own, so no prompt depends on an earlier request or on another key.
// Thread: the exchange's strand, which is free while a file is on its way.
#ifndef KVASIR_API_PROMPT_IMAGE_FETCH_H_
#define KVASIR_API_PROMPT_IMAGE_FETCH_H_

#include "api/call.h"

namespace kvasir {

// False if there is nothing to fetch. Otherwise it takes over the call, and later passes it to
// `handler` with ApiCall::fetched. A file that cannot be fetched does not fail the request.
// Without `parsed`, the route's protocol reads the body.
bool FetchImagesFirst(const ApiCall& call, void (*handler)(const ApiCall&),
                      ChatRequest* parsed = nullptr);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_IMAGE_FETCH_H_
