// Finds the document for a request to a library, and makes sure that its file is unchanged.
//
// A request waits for up to ten seconds while its document is being read, and then gets 503. It never
// gets an old text, or another document in its place. The wait takes no HTTP worker.
// Thread: the exchange's strand.
#ifndef KVASIR_API_PROMPT_DOCUMENT_WAIT_H_
#define KVASIR_API_PROMPT_DOCUMENT_WAIT_H_

#include "api/call.h"

namespace kvasir {

// Calls `handler`, now or later, with the view and the part in `documents` set. Or it fails the call.
// A call that names no library goes to `handler` at once.
void WithDocument(const ApiCall& call, void (*handler)(const ApiCall&));

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_DOCUMENT_WAIT_H_
