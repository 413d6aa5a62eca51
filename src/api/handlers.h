// The endpoints, one function each, as in docs/api/CHAT.md. Each replies exactly once, now or
// later. dispatch.cc says what has been checked before.
#ifndef KVASIR_API_HANDLERS_H_
#define KVASIR_API_HANDLERS_H_

#include <optional>

#include "api/call.h"
#include "api/stored/response_call.h"
#include "base/json.h"

namespace kvasir {

// Sets `begun`, `local_time` and `body_bytes` of a call whose request continues an answer
// (handover/bookmarks.h), and `retry`. It runs before every handler.
std::optional<ApiError> ReadBegunAnswer(ApiCall* call);
// Whether a router continues an answer that has begun, and not for a client's retry.
bool FailsOver(const ApiCall& call);
// For BegunAnswer::quotes (prompt/begun_reading.h). REQUIRES: the call has passed WithDocument.
std::string BookmarkOfQuotes(const ApiCall& call);
// An answer that fails over keeps its text. A client's retry is a new question, and gets today's.
NamedPrompts::Prompt PromptVersionFor(const ApiCall& call, const NamedPrompts::Prompt& prompt);

void HandleChat(const ApiCall& call);
void HandleClassify(const ApiCall& call);
void HandleEmbeddings(const ApiCall& call);
void HandleInfo(const ApiCall& call);
void HandleRerank(const ApiCall& call);
void HandleCountTokens(const ApiCall& call);
void HandleInputTokens(const ApiCall& call);
void HandleResponse(const ApiCall& call);        // HandleChat, once the stored responses are there.
void HandleResponseTokens(const ApiCall& call);  // Likewise HandleInputTokens.
void HandleGetResponse(const ApiCall& call);
void HandleDeleteResponse(const ApiCall& call);
void HandleUnservedResponsePath(const ApiCall& call);
void HandleCompletion(const ApiCall& call);
void HandleInfill(const ApiCall& call);
void HandleDecision(const ApiCall& call);
void HandleModels(const ApiCall& call);
void HandleModel(const ApiCall& call);
void HandleAdapters(const ApiCall& call);
Json ModelEntries(const ApiCall& call);  // What HandleModels lists.
void HandleOllamaPrompt(const ApiCall& call);
void HandleOllamaModels(const ApiCall& call);
void HandleTokenize(const ApiCall& call);
void HandleTokenizerInfo(const ApiCall& call);
void HandleDetokenize(const ApiCall& call);
void HandleApplyTemplate(const ApiCall& call);
void HandleHealth(const ApiCall& call);
void HandleReady(const ApiCall& call);
void HandleVersion(const ApiCall& call);
void HandleMetrics(const ApiCall& call);
void HandleRequests(const ApiCall& call);
void HandleKvList(const ApiCall& call);
void HandleKvFind(const ApiCall& call);
void HandleKvPin(const ApiCall& call);
void HandleKvUnpin(const ApiCall& call);
void HandleKvClear(const ApiCall& call);

void HandleDocuments(const ApiCall& call);
// Sets call->documents for the model `asked`. REQUIRES: the call's named prompt is a library.
void NameDocuments(const std::string& asked, ApiCall* call);
// Calls `handler`, now or later, with the view and the reading in `documents` set. Or it fails the call.
// A call that names no library goes to `handler` at once.
void WithDocument(const ApiCall& call, void (*handler)(const ApiCall&));
void HandleKvLosses(const ApiCall& call);
void HandlePage(const ApiCall& call);

// To be called before anything is kept under the root of the call's `cache_salt`.
// Returns the generation in which the call has arrived.
ClearGeneration NoteUseOfRoot(const ApiCall& call, const std::string& cache_salt);
// The same for the root of the call's group, whose generation also ends when any member clears its own
// root. REQUIRES: the call has a group.
ClearGeneration NoteUseOfKeyGroup(const ApiCall& call);
// Both of these, as far as the prompt lies under their roots, and the same for a named prompt's root.
ClearGeneration NoteUseOfRoots(const ApiCall& call, const std::string& cache_salt,
                               const Prompt& prompt);

// The call as stored responses need it.
ResponseCall ResponsesOf(const ApiCall& call);

}  // namespace kvasir

#endif  // KVASIR_API_HANDLERS_H_
