// PredictNextPrompt: how a chat's next prompt will begin, whatever the user writes.
//
// Many templates drop the thoughts of a turn when the user writes again, so the next prompt leaves the
// cached one early. Only the template knows how, so it renders the chat with two different messages.
// Thread: any.
#ifndef KVASIR_ENGINE_AHEAD_NEXT_PROMPT_H_
#define KVASIR_ENGINE_AHEAD_NEXT_PROMPT_H_

#include <functional>
#include <optional>
#include <span>
#include <string_view>

#include "engine/prompts/prompt_of_chat.h"
#include "request/prompt.h"

namespace kvasir {

// PromptOfChat for a chat that ends with these words of the user; nullopt if that fails or does not
// fit the context. With `text_only`, the result needs no prompt. It never needs places.
using ChatWithWords =
    std::function<std::optional<RenderedChat>(std::string_view words, bool text_only)>;

// The part of the prompt that does not depend on the words.
std::optional<Prompt> PromptBeforeWords(const ChatWithWords& chat);

// The same, but nullopt if the template keeps the last turn. `computed` is the text of that turn's
// prompt and answer, and `asked` are the places of that prompt. Without `computed`, the next prompt cannot
// use the turn's KV whatever the template does, as after an activated adapter.
std::optional<Prompt> PredictNextPrompt(const ChatWithWords& chat,
                                        std::optional<std::string_view> computed,
                                        const PromptPlaces& asked);

// The same for a question that is somewhat longer than the user's last ones, and so may make a chat that
// truncates drop its oldest turns. `questions` are the user's messages so far.
std::optional<Prompt> PredictAfterLongQuestion(const ChatWithWords& chat,
                                               std::span<const std::string_view> questions,
                                               std::string_view computed,
                                               const PromptPlaces& asked);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_AHEAD_NEXT_PROMPT_H_
