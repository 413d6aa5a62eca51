// Cuts the texts of a prompt that fills the context by itself, as Ollama's clients expect.
//
// Only texts are cut, so the template's frame, tools and images stay. The longest texts are cut first,
// all to the same length, until an eighth of the context is free for the answer. A prompt that leaves
// room for one token stays whole. Thread: any. Cost: tokenizes about a context for each text, and the
// whole prompt a few times.
#ifndef KVASIR_API_PROMPT_CUT_TEXTS_H_
#define KVASIR_API_PROMPT_CUT_TEXTS_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>

#include "api/served_model.h"
#include "base/status.h"
#include "base/stop_check.h"
#include "engine/prompts/prompt_of_chat.h"

namespace kvasir {

// Messages keep their ends, and one with `kept_text` stays whole. Returns how many were cut: 0 also if no cut makes the chat fit, or the
// template refuses it. Fails only with kCancelled. REQUIRES: `chat->messages` is a list.
StatusOr<size_t> CutLongMessages(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                 const PromptOptions& options, std::string_view kept_text,
                                 ChatInput* chat);

// The tokens of the whole prompt that has these texts. Beyond the context, it may be a lower bound.
using CountOfCompletion = std::function<uint64_t(std::string_view prompt, std::string_view suffix)>;

// The prompt keeps its end, and the suffix, which may be empty, its start. Returns whether it has cut.
StatusOr<bool> CutPromptAndSuffix(const ServedModel& model, bool parse_special,
                                  const StopCheck& stop, const CountOfCompletion& count,
                                  std::string* prompt, std::string* suffix);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_CUT_TEXTS_H_
