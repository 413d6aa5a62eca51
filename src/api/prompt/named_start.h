// The tokens with which every chat of a named prompt begins. Thread: any.
#ifndef KVASIR_API_PROMPT_NAMED_START_H_
#define KVASIR_API_PROMPT_NAMED_START_H_

#include <ctime>
#include <optional>
#include <string>
#include <string_view>

#include "api/served_model.h"
#include "base/status.h"
#include "request/prompt.h"

namespace kvasir {

// Without the white space that a template's `trim` removes.
std::string_view WithoutOuterSpace(std::string_view text);

// Fails if a chat of so many tokens leaves no room for an answer. `pictures` is as in PromptText
// (door/named_prompts.h), here and below.
Status CheckPromptFits(uint64_t tokens, uint64_t context_tokens, std::string_view pictures);

// Whole blocks and one more token, so that a recurrent state is kept at the end of those blocks. It
// has no tokens if the start is shorter. Fails if the model cannot chat, or if the text leaves no room
// for a question. `now` is local time, and `date_text` is as in ChatInput.
StatusOr<Prompt> StartOfNamedPrompt(const ServedModel& base, const std::string& text,
                                    const std::tm& now, std::string_view pictures = {},
                                    std::string_view date_text = {});

// The first line of the text, from 1, that the chat template changes by more than trimming it.
// REQUIRES: StartOfNamedPrompt succeeds.
std::optional<size_t> LineThatTemplateChanges(const ServedModel& base, const std::string& text,
                                              const std::tm& now);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_NAMED_START_H_
