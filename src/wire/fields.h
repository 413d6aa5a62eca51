// The headers and statuses that routers and servers exchange. docs/dev/WIRE.md describes them.
#ifndef KVASIR_WIRE_FIELDS_H_
#define KVASIR_WIRE_FIELDS_H_

namespace kvasir {

// In requests.
inline constexpr const char* kRouterField = "X-Kvasir-Router";         // See frames.h.
inline constexpr const char* kReplyField = "X-Kvasir-Reply";           // A ReplyOrigin.
inline constexpr const char* kClearTimeField = "X-Kvasir-Clear-Time";  // Unix microseconds.
inline constexpr const char* kClientField = "X-Kvasir-Client";         // A RouterClient.
inline constexpr const char* kParentField = "X-Kvasir-Parent";  // The secret of a child's parent.
// The request has waited for its model in the parent's queue, so the child counts it as a next turn.
inline constexpr const char* kQueuedField = "X-Kvasir-Queued";
inline constexpr const char* kKeyField = "X-Kvasir-Key";  // A CheckedKey, or kKeyOfRouter.
// The bookmarks are those of an abandoned answer, which began so many microseconds ago.
inline constexpr const char* kRetryField = "X-Kvasir-Retry";
// The server is to refuse the request if it lacks the last referenced item, which another may have.
inline constexpr const char* kNeedsItemField = "X-Kvasir-Needs-Item";
// Microseconds for which a parent has held the request, mostly to load its model.
inline constexpr const char* kWaitedField = "X-Kvasir-Waited";
// The request's priority is at least this. Each router or parent may add one.
inline constexpr const char* kMinPriorityField = "X-Kvasir-Min-Priority";
// The server is to refuse the request unless this is its ServerProfile::weights.
inline constexpr const char* kWeightsField = "X-Kvasir-Weights";
// From `kvasir batch`: no next turn follows, and the reply is to have kModelField or kServersField.
inline constexpr const char* kBatchField = "X-Kvasir-Batch";
// A router's admin asks: GET /v1/requests is to list those of all the router's clients.
inline constexpr const char* kAllClientsField = "X-Kvasir-All-Clients";

// In both directions.
// A router asks for a list of models with its client's named prompts. In a reply: the sender has some.
inline constexpr const char* kPromptsField = "X-Kvasir-Prompts";
inline constexpr const char* kSetupField = "X-Kvasir-Setup";  // See setup_tag.h.
// In a request, RouterClient::group. With a list of models, it says that the sender knows groups.
inline constexpr const char* kKeyGroupField = "X-Kvasir-Group";

// In replies.
// With a list of models: the sender knows "key" in a clear, and kAllClientsField.
inline constexpr const char* kAdminsField = "X-Kvasir-Admins";
// For a key with an id: the mark under which the page saves its chats.
inline constexpr const char* kChatsField = "X-Kvasir-Chats";
inline constexpr const char* kAnswersField = "X-Kvasir-Answers";  // ServerProfile::answers
// ServerProfile::answers. If the request has an adapter, a space and its ModelState::adapter_tag follow.
inline constexpr const char* kModelField = "X-Kvasir-Model";
// With a list of models: how many working servers have the model that the query names.
inline constexpr const char* kServersField = "X-Kvasir-Servers";
// The parts of the request that the model did not get.
inline constexpr const char* kOmittedField = "X-Kvasir-Omitted";
// On an error: the id of an adapter that could not be loaded. The server itself works.
inline constexpr const char* kFailedAdapterField = "X-Kvasir-Failed-Adapter";
// On an error with the code context_length_exceeded, since not every protocol has codes.
inline constexpr const char* kTooLongField = "X-Kvasir-Too-Long";
inline constexpr const char* kContextField = "X-Kvasir-Context";  // ModelState::context_tokens
// With frames: how often retries may continue this answer. Without it, the answer is not kept.
inline constexpr const char* kContinuationsField = "X-Kvasir-Continuations";
inline constexpr const char* kPendingField = "X-Kvasir-Pending-Ms";
// The flex requests' part of that time, and their running and waiting sequences.
inline constexpr const char* kFlexPendingField = "X-Kvasir-Flex-Pending-Ms";
inline constexpr const char* kFlexSequencesField = "X-Kvasir-Flex-Sequences";
inline constexpr const char* kPromptTokensField = "X-Kvasir-Prompt-Tokens";
// Why no other server has a response either: it is "erased", or the store is "shared".
inline constexpr const char* kAbsenceField = "X-Kvasir-Absence";

// The start of an error that every server with this model would give. Not every protocol has codes.
inline constexpr const char* kNotFiniteMessage =
    "The model has computed logits that are not finite";

inline constexpr int kMisdirectedRequest = 421;  // The request's setup tag is stale.
inline constexpr int kLoopDetected = 508;  // A request has come back to the router that sent it.

}  // namespace kvasir

#endif  // KVASIR_WIRE_FIELDS_H_
