// Finds the start of a chat's prompt that a group of keys may share: its leading system messages and
// its tools, or the system prompt that the template writes by itself.
//
// Hits are exact to the token, so a member can reconstruct by trial all that lies in the shared part.
// Only the template knows where that part ends, and it may put a user's text anywhere. So it renders
// chats that have none of the user's text, and only the tokens that the prompt has in common with all
// of them are shared. Whatever is in doubt stays the key's own.
//
// A named prompt shares less, but among all its users: only the whole blocks of the operator's text.
// Thread: any.
#ifndef KVASIR_API_PROMPT_SHARED_START_H_
#define KVASIR_API_PROMPT_SHARED_START_H_

#include "api/call.h"
#include "kv/block_hash.h"
#include "protocol/chat_request.h"
#include "request/prompt.h"

namespace kvasir {

// Sets prompt->group. It costs two renderings of the system messages and tools.
// REQUIRES: MakePrompt has made `prompt` of `input`. It may have been truncated since.
void ShareWithKeyGroup(const ServedModel& model, const BlockHash& key_group_root,
                       const ChatPromptInput& input, Prompt* prompt);

// Sets prompt->key_group if the prompt begins as the server has prefilled the text of `input`.
// REQUIRES: as above, and `input` has a named text.
void ShareWithNamedPrompt(const ServedModel& model, const BlockHash& prompt_root,
                          const ChatPromptInput& input, Prompt* prompt);

// The first of the two that applies to the call's chat. REQUIRES: as above.
void ShareStart(const ApiCall& call, const std::string& cache_salt, const ChatPromptInput& input,
                Prompt* prompt);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_SHARED_START_H_
