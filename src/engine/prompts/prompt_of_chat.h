// PromptOfChat: the one way from a chat to a Prompt, for the server and for the terminal.
// Thread: any.
#ifndef KVASIR_ENGINE_PROMPTS_PROMPT_OF_CHAT_H_
#define KVASIR_ENGINE_PROMPTS_PROMPT_OF_CHAT_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "engine/images/image_reader.h"
#include "request/prompt.h"
#include "text/chat/chat_template.h"
#include "text/chat/text_mark.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

struct PromptOptions {
  bool continue_final_message = false;  // The prompt ends right after that message's content.
  WantedPlaces places = WantedPlaces::kNone;
  uint32_t context_tokens = UINT32_MAX;  // Little work is spent on a prompt that has more.
  ImageReader* images = nullptr;  // Needed if the messages have marks. REQUIRES: ShowsImages.
  std::span<const TextMark> marks = {};  // They become places, if places are wanted.
};

struct RenderedChat {
  TracedText text;
  RenderFallbacks fallbacks;
  std::optional<size_t> header_at;  // As in ChatTemplate::Render.
  size_t begun_bytes = 0;           // As in BegunPrompt.
  std::vector<ImageReader::PlacedUnit> units;
  Prompt prompt;
  size_t pixel_bytes = 0;  // The most that the pixels of its images take.
  // Set if the prompt has at least so many tokens and fills the context, and is therefore unfinished:
  // its images were not decoded, or its text was not even tokenized.
  std::optional<uint64_t> too_many_tokens;
};

// Renders the chat once, and tokenizes it once. Wanted places cost a rendering of the system prompt,
// one of the messages before a later question, and in a round of tool calls one of those before that
// round. If the template does not tell where the answer's header begins, all are rendered once more.
// Errors are those of ChatTemplate::Render and of the ImageReader.
StatusOr<RenderedChat> PromptOfChat(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                    const ChatInput& chat, const PromptOptions& options);

// Its first half: the result has no prompt.
StatusOr<RenderedChat> RenderChat(const ChatTemplate& chat_template, ChatInput chat,
                                  bool continue_final_message, ImageReader* images = nullptr);

// The length of that prompt, without decoding images. Beyond the context, it may be a lower bound.
StatusOr<uint64_t> CountChatTokens(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                   const ChatInput& chat, const PromptOptions& options);

// `chat` with `question` in place of all that follows its leading system messages. Its prompt leaves
// that of `chat` where the system prompt ends, which only the template knows.
ChatInput WithFirstQuestion(ChatInput chat, std::string_view question);

// A lower bound for the tokens of a text that is far too long for the context; 0 for other texts.
// Tokenizing a body of 16 MiB takes seconds, and this costs nothing for texts that may fit.
uint64_t LeastTokens(const Tokenizer& tokenizer, std::string_view text, uint32_t context_tokens);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_PROMPTS_PROMPT_OF_CHAT_H_
