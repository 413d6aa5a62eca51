// Where the system prompt of a chat ends, for the cache (kv/window_ends.h).
//
// Only the template knows: it may put the system messages and tools into a turn of their own, into
// the first message of the user, or near the end. So it renders them with another question, and the
// system prompt is what both prompts begin with.
// Thread: any.
#ifndef KVASIR_API_PROMPT_SYSTEM_PROMPT_H_
#define KVASIR_API_PROMPT_SYSTEM_PROMPT_H_

#include <cstdint>
#include <ctime>
#include <span>

#include "api/served_model.h"
#include "base/ids.h"
#include "base/stop_check.h"

namespace kvasir {

// How many of the first tokens of `prompt`, which was made from `input` at the time `now`, every
// chat with the same system messages and tools has. 0 if it has neither, or if the template
// refuses them with a single question. Costs a rendering and a tokenization of that part.
uint32_t SystemPromptTokens(const ServedModel& model, const ChatPromptInput& input,
                            const std::tm& now, std::span<const TokenId> prompt,
                            const StopCheck& stop);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_SYSTEM_PROMPT_H_
