// TruncateChat: drops the oldest turns of a chat that leaves no room for its answer.
//
// Tools, instructions and the last question stay. So does the previous turn, whenever it fits beside
// them, the rest of the last turn and the answer's room. A call stays or goes with its results. A turn
// that is too long by itself loses its oldest calls, and keeps its question.
//
// A cut invalidates all KV after the instructions. So it drops more than half a context if the previous
// turn allows that, and later requests make the same cut while it leaves room. Nothing is remembered:
// the cuts follow from the messages (chat_cuts.h).
// Thread: any. Cost: tokenizes all messages once, and renders about a context a few times.
#ifndef KVASIR_ENGINE_PROMPTS_TRUNCATION_H_
#define KVASIR_ENGINE_PROMPTS_TRUNCATION_H_

#include <cstddef>
#include <cstdint>
#include <optional>

#include "base/status.h"
#include "engine/prompts/prompt_of_chat.h"

namespace kvasir {

struct TruncatedChat {
  jinja::Value messages;
  size_t dropped_count = 0;
};

// The room for the answer that a chat must leave, or else it is cut.
inline uint32_t RoomForAnswer(uint32_t context_tokens, std::optional<uint32_t> max_tokens) {
  // Agents ask for the most that any model can write, which says nothing about the answer.
  return max_tokens.value_or(UINT32_MAX) <= context_tokens / 2 ? *max_tokens : context_tokens / 8;
}

// If no cut makes room in `options.context_tokens`, the deepest one is made, and PromptOfChat reports
// what is wrong. Fails only with kCancelled. REQUIRES: `chat.messages` is a list.
StatusOr<TruncatedChat> TruncateChat(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                     const ChatInput& chat, const PromptOptions& options,
                                     std::optional<uint32_t> max_tokens);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_PROMPTS_TRUNCATION_H_
