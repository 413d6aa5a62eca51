// ChatPrompt: turns chat messages into a Prompt, with a model's chat template.
//
// Only what the template wrote can become a control token (text/chat/chat_template.h).
#ifndef KVASIR_APP_CHAT_PROMPT_H_
#define KVASIR_APP_CHAT_PROMPT_H_

#include <ctime>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "engine/ahead/next_prompt.h"
#include "engine/loading/text_model.h"
#include "engine/scheduler/sequence.h"
#include "hub/model_source.h"
#include "request/chat_images.h"
#include "request/prompt.h"
#include "server/model/model_templates.h"
#include "text/chat/answer_parser.h"
#include "text/chat/chat_template.h"

namespace kvasir {

struct ChatMessage {
  std::string role;  // "system", "user", "assistant".
  std::string content;
  std::vector<ImageFile> images = {};  // They come before the content.
  std::string reasoning = {};
};

// Reads a file, and checks its header. Errors name it.
StatusOr<ImageFile> ReadImageFile(const std::string& path);

// The tokenizer and the chat template of a model. Errors name it.
StatusOr<std::unique_ptr<TextModel>> LoadTextModel(const ModelPath& model);

// This moment in the local time zone, for templates that ask for the date.
std::tm LocalTimeNow();

// The status of parsing or rendering a template, with a prefix. A limit that was reached counts as
// bad input, not as a fault of the machine.
Status TemplateProblem(const Status& status, std::string_view prefix);

// The template in the file `template_path` or, when that is empty, the model's own. `chat` is set.
// kInvalidArgument when the model has none, or when it does not parse (naming the file, if any).
StatusOr<ModelTemplates> LoadChatTemplate(const TextModel& text, const ModelPreset& preset,
                                          const std::string& template_path);

// The text of a usable template, for a caller that wants a file's mistakes before it has a model.
StatusOr<std::string> ReadChatTemplate(const std::string& template_path);

class ChatPrompt {
 public:
  // As LoadChatTemplate. `text` must outlive it.
  static StatusOr<ChatPrompt> Create(const TextModel& text, const ModelPreset& preset,
                                     const std::string& template_path, ChatDefaults defaults);

  // From now on, prompts lose their oldest turns as TruncateChat decides.
  void TruncateTo(uint32_t context_tokens, std::optional<uint32_t> max_tokens) {
    context_tokens_ = context_tokens;
    max_tokens_ = max_tokens;
  }

  // The template gets this day in place of today, unless its defaults name one.
  void set_day(const std::tm& day) { day_ = day; }
  bool may_print_day() const { return template_.MayPrintToday({}); }

  // The prompt that asks for the next assistant message. Sets how that answer is generated and read.
  StatusOr<Prompt> Encode(std::span<const ChatMessage> messages, WantedPlaces places,
                          SequenceOptions* answer, AnswerParser::Options* format,
                          size_t* dropped_count = nullptr) const;
  // The same prompt without truncation.
  StatusOr<Prompt> EncodeWhole(std::span<const ChatMessage> messages) const;
  // PromptBeforeWords, for words that the user adds to the last message.
  std::optional<Prompt> EncodeBeforeWords(std::vector<ChatMessage> messages) const;
  // PredictNextPrompt, for messages that end with the answer to a prompt with these places. If that
  // finds nothing and `foresees_cuts`, PredictAfterLongQuestion. An activated adapter's answer is not reusable.
  std::optional<Prompt> PredictNext(std::vector<ChatMessage> messages,
                                    const std::string& answer_text, const PromptPlaces& asked,
                                    bool foresees_cuts, bool answer_is_reusable) const;

 private:
  ChatPrompt(const TextModel& text, ChatTemplate chat_template, jinja::Value examples)
      : text_(&text), template_(std::move(chat_template)), examples_(std::move(examples)) {}

  StatusOr<RenderedChat> Render(std::span<const ChatMessage> messages, WantedPlaces places,
                                size_t* dropped_count = nullptr, bool may_truncate = true) const;
  ChatWithWords WithWords(std::vector<ChatMessage> messages) const;

  const TextModel* text_;
  ChatTemplate template_;
  jinja::Value examples_;  // As in ModelTemplates.
  std::optional<std::tm> day_;
  std::optional<uint32_t> context_tokens_;
  std::optional<uint32_t> max_tokens_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CHAT_PROMPT_H_
