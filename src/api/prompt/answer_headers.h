// Where the headers of answers begin in a chat's prompt, for the cache (kv/checkpoints.h).
//
// The next prompt may spell an answer differently from its header on: many templates drop the
// thoughts of all answers before the user's last message. A header begins where the template ends
// the messages before it, if no answer is asked for.
// Thread: any.
#ifndef KVASIR_API_PROMPT_ANSWER_HEADERS_H_
#define KVASIR_API_PROMPT_ANSWER_HEADERS_H_

#include <cstdint>
#include <ctime>
#include <span>
#include <string_view>

#include "api/served_model.h"
#include "base/ids.h"

namespace kvasir {

// As in KvPrompt; 0 if the template refuses the shorter chat.
struct AnswerHeaders {
  uint32_t turn_tokens = 0;
  uint32_t header_tokens = 0;
};

// `text` was rendered from `input` at the time `now`, and `tokens` are its tokens. Costs one
// rendering, or two in a round of tool calls.
AnswerHeaders FindAnswerHeaders(const ServedModel& model, const ChatPromptInput& input,
                                const std::tm& now, std::string_view text,
                                std::span<const TokenId> tokens);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_ANSWER_HEADERS_H_
