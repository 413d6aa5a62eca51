// The HTTP headers and statuses that routers and servers exchange. docs/dev/WIRE.md has their values.
//
// A "parent" is a server with several models. It acts as a router towards its "children", the processes
// that serve one model each.
#ifndef KVASIR_WIRE_FIELDS_H_
#define KVASIR_WIRE_FIELDS_H_

namespace kvasir {

// In requests.

// Asks for the reply in frames, so that another server can continue the answer (frames.h). The
// value is the length of the bookmarks in front of the body, and 0 for a new answer.
inline constexpr const char* kRouterField = "X-Kvasir-Router";
// The id and the time that the router has chosen for a streamed reply (reply_origin.h).
inline constexpr const char* kReplyField = "X-Kvasir-Reply";
// On a repeated request to clear the cache: when the client first asked, in Unix microseconds.
inline constexpr const char* kClearTimeField = "X-Kvasir-Clear-Time";
// Which of the router's clients has sent the request (router_client.h).
inline constexpr const char* kClientField = "X-Kvasir-Client";
// The secret by which a child recognizes its parent.
inline constexpr const char* kParentField = "X-Kvasir-Parent";
// The request has already waited for its model in the parent's queue. So it may use the room that the
// child reserves for the next turns of ongoing chats.
inline constexpr const char* kQueuedField = "X-Kvasir-Queued";
// From a parent: the API key that it has checked (checked_key.h).
inline constexpr const char* kKeyField = "X-Kvasir-Key";
// The client's group of keys (RouterClient::key_group).
inline constexpr const char* kKeyGroupField = "X-Kvasir-Group";
// The request is a client's retry, and continues the answer that this client has abandoned. The value
// is that answer's age in microseconds.
inline constexpr const char* kRetryField = "X-Kvasir-Retry";
// The request refers to stored items of the Responses API. The server must refuse it if it lacks the
// last of them, because another server may have that.
inline constexpr const char* kNeedsItemField = "X-Kvasir-Needs-Item";
// Microseconds for which a parent has held the request, mostly to load its model.
inline constexpr const char* kWaitedField = "X-Kvasir-Waited";
// A lower bound for the request's `priority`, in which lower numbers go first. Each router or parent may
// add such a header, and the largest counts.
inline constexpr const char* kMinPriorityField = "X-Kvasir-Min-Priority";
// The server must refuse the request unless its weights have this digest (ServerProfile::weights).
inline constexpr const char* kWeightsField = "X-Kvasir-Weights";
// The sender is `kvasir batch`, so no further turn of a chat follows. It also asks for kModelField or
// kServersField in the reply.
inline constexpr const char* kBatchField = "X-Kvasir-Batch";
// On GET /v1/requests: a router's admin asks, so the list must cover all the router's clients.
inline constexpr const char* kAllClientsField = "X-Kvasir-All-Clients";

// In both directions.

// In a request, the list of models must include the named prompts that the router's client may use. In
// a reply, the sender has named prompts.
inline constexpr const char* kPromptsField = "X-Kvasir-Prompts";
// Lets a router notice that a server has restarted with other models or keys (setup_tag.h).
inline constexpr const char* kSetupField = "X-Kvasir-Setup";

// In replies.

// For an API key with id=: a short hash of that id, under which the chat page saves the user's chats.
inline constexpr const char* kChatsField = "X-Kvasir-Chats";
// Confirms that the reply comes in frames. The value is a digest that is equal on servers that would
// generate the same output (ServerProfile::answers).
inline constexpr const char* kAnswersField = "X-Kvasir-Answers";
// The same digest, for `kvasir batch`. If the request has an adapter, a space and that adapter's digest
// (ModelState::adapter_tag) follow.
inline constexpr const char* kModelField = "X-Kvasir-Model";
// For `kvasir batch`: for each document of a library that was read, a digest of its name, a space, and a
// digest of its text. On a 503, it is kDocumentsAreUnread if the library is still reading files.
inline constexpr const char* kDocumentField = "X-Kvasir-Document";
inline constexpr const char* kDocumentsAreUnread = "unread";
// With a list of models: how many working servers have the model that the query names.
inline constexpr const char* kServersField = "X-Kvasir-Servers";
// The parts of the request that the model did not get.
inline constexpr const char* kOmittedField = "X-Kvasir-Omitted";
// On an error: the id of an adapter that could not be loaded. The server itself works.
inline constexpr const char* kFailedAdapterField = "X-Kvasir-Failed-Adapter";
// On an error: the request exceeds the context length. Not every protocol has an error code for that.
inline constexpr const char* kTooLongField = "X-Kvasir-Too-Long";
// From a parent: the model's context length in tokens, which is unknown before its first load.
inline constexpr const char* kContextField = "X-Kvasir-Context";
// With frames: how often a client's retries may continue this answer. Without the header, the router
// keeps nothing of an abandoned answer.
inline constexpr const char* kContinuationsField = "X-Kvasir-Continuations";
// The estimated time to prefill the prompts that wait on the server.
inline constexpr const char* kPendingField = "X-Kvasir-Pending-Ms";
// For the requests of the service tier `flex`, which give way to others: their part of that time, and
// the number of their running and waiting sequences.
inline constexpr const char* kFlexPendingField = "X-Kvasir-Flex-Pending-Ms";
inline constexpr const char* kFlexSequencesField = "X-Kvasir-Flex-Sequences";
// The length of the prompt, for a router that cannot read it from the body.
inline constexpr const char* kPromptTokensField = "X-Kvasir-Prompt-Tokens";
// On a reply that lacks a stored response: why no other server has it either. The value is "erased", or
// "shared" if all servers use the same store.
inline constexpr const char* kAbsenceField = "X-Kvasir-Absence";

// The start of an error message that every server with this model would give, so that a router does not
// blame the server. The router matches the text, because not every protocol has error codes.
inline constexpr const char* kNotFiniteMessage =
    "The model has computed logits that are not finite";

inline constexpr int kMisdirectedRequest = 421;  // The request's kSetupField is stale.
inline constexpr int kLoopDetected = 508;  // A request has come back to the router that sent it.

}  // namespace kvasir

#endif  // KVASIR_WIRE_FIELDS_H_
