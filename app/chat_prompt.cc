#include "chat_prompt.h"

#include <absl/strings/escaping.h>

#include <ctime>
#include <optional>
#include <utility>

#include "engine/prompts/prompt_of_chat.h"
#include "engine/prompts/truncation.h"
#include "gguf/file.h"
#include "image/decode.h"
#include "io/text_file.h"
#include "text/chat/template_choice.h"
#include "text/jinja/json.h"
#include "text/utf8.h"

namespace kvasir {

StatusOr<std::unique_ptr<TextModel>> LoadTextModel(const ModelPath& model) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(model));
  StatusOr<std::unique_ptr<TextModel>> text = TextModel::Load(source->gguf());
  if (!text.ok()) return source->Explain(text.status());
  return text;
}

StatusOr<ImageFile> ReadImageFile(const std::string& path) {
  constexpr size_t kMaxImageFileBytes = size_t{256} << 20;
  KV_ASSIGN_OR_RETURN(const std::string bytes, ReadBinary(path, kMaxImageFileBytes));
  if (const Status header = ReadImageHeader(bytes).status(); !header.ok()) {
    return InvalidArgument("{}: the image {}", InputName(path), MessageOf(header));
  }
  return ImageFile{InputName(path), jinja::Value::String(absl::Base64Escape(bytes), false)};
}

std::tm LocalTimeNow() {
  const std::time_t now = std::time(nullptr);
  std::tm local = {};
  ::localtime_r(&now, &local);
  return local;
}

Status TemplateProblem(const Status& status, std::string_view prefix) {
  const Status prefixed = WithPrefix(status, prefix);
  if (prefixed.code() != StatusCode::kResourceExhausted) return prefixed;
  return MakeStatus(StatusCode::kInvalidArgument, MessageOf(prefixed));
}

StatusOr<std::string> ReadChatTemplate(const std::string& template_path) {
  constexpr const char* kAdvice =
      "give a Jinja file, or leave the option out to use the model's own";
  StatusOr<std::string> source = ReadText(template_path);
  if (!source.ok()) {
    // Other servers also take the name of a template, or its text.
    const bool is_path = template_path.find_first_of("./") != std::string::npos &&
                         template_path.find('{') == std::string::npos;
    return is_path ? source.status()
                   : InvalidArgument("{}; {}", MessageOf(source.status()), kAdvice);
  }
  if (source->find_first_not_of(" \t\r\n") == std::string::npos) {
    return InvalidArgument("{}: the chat template is empty; {}", InputName(template_path), kAdvice);
  }
  // JSON around a template may be valid Jinja, and would then become a part of each prompt.
  if (jinja::ParseJson(*source).ok() || jinja::ParseJson("{" + *source + "}").ok()) {
    return InvalidArgument(
        "{}: is JSON, and not a Jinja template; if it has one, take that out, as with "
        "`jq -r .chat_template`",
        InputName(template_path));
  }
  const StatusOr<ChatTemplate> parsed = ChatTemplate::Parse(*source);
  if (!parsed.ok()) return TemplateProblem(parsed.status(), InputName(template_path));
  KV_RETURN_IF_ERROR(WithPrefix(CheckShowsQuestion(*parsed), InputName(template_path)));
  return source;
}

StatusOr<ModelTemplates> LoadChatTemplate(const TextModel& text, const ModelPreset& preset,
                                          const std::string& template_path) {
  std::string source;
  if (!template_path.empty()) {
    KV_ASSIGN_OR_RETURN(source, ReadChatTemplate(template_path));
  }
  KV_ASSIGN_OR_RETURN(ModelTemplates chosen, LoadTemplates(text, preset, source));
  if (chosen.chat.has_value()) return chosen;
  if (!chosen.problem.ok()) return TemplateProblem(chosen.problem, "its chat template");
  return InvalidArgument("has no chat template; give one as a Jinja file");
}

StatusOr<ChatPrompt> ChatPrompt::Create(const TextModel& text, const ModelPreset& preset,
                                        const std::string& template_path, ChatDefaults defaults) {
  KV_ASSIGN_OR_RETURN(ModelTemplates chosen, LoadChatTemplate(text, preset, template_path));
  // Only a command with images loads the encoder.
  if (text.images() != nullptr && !ShowsImages(*chosen.chat, text.images()) &&
      chosen.spare.has_value())
    chosen.chat = std::move(chosen.spare);
  if (chosen.chat->ignores_user()) return InvalidArgument("{}", kIgnoresUser);
  chosen.chat->set_defaults(std::move(defaults));
  return ChatPrompt(text, *std::move(chosen.chat), chosen.examples);
}

StatusOr<RenderedChat> ChatPrompt::Render(std::span<const ChatMessage> messages,
                                          WantedPlaces places, size_t* dropped_count,
                                          bool may_truncate) const {
  using jinja::Value;
  jinja::ValueList list;
  ChatImages images;
  for (const ChatMessage& message : messages) {
    std::string content;
    for (const ImageFile& file : message.images) content += images.Add(file) + '\n';
    content += RepairUtf8(message.content);
    list.push_back(Value::Dict({{"role", Value::String(message.role, false)},
                                {"content", Value::String(content, false)}}));
    if (!message.reasoning.empty())
      list.back() = list.back().With("reasoning_content", Value::String(message.reasoning, false));
  }
  ChatInput input;
  input.messages = WithExamples(Value::Sequence(std::move(list)), examples_);
  input.now = day_.value_or(LocalTimeNow());
  PromptOptions options = {.places = places};
  std::optional<ImageReader> reader;
  if (!images.empty()) {
    if (!ShowsImages(template_, text_->images())) {
      return InvalidArgument(
          "--image: {}", text_->images() == nullptr
                             ? "image input needs a vision encoder; for GGUF, give --mmproj FILE"
                             : "the chat template writes no marker for images");
    }
    options.images = &reader.emplace(*text_->images(), images, ImageReader::Options());
  }
  if (may_truncate && context_tokens_.has_value()) {
    KV_ASSIGN_OR_RETURN(
        const TruncatedChat rest,
        TruncateChat(template_, text_->tokenizer(), input,
                     {.context_tokens = *context_tokens_, .images = options.images}, max_tokens_));
    input.messages = rest.messages;
    if (dropped_count != nullptr) *dropped_count = rest.dropped_count;
  }
  StatusOr<RenderedChat> chat = PromptOfChat(template_, text_->tokenizer(), input, options);
  if (reader.has_value() && !reader->failed_path().empty()) return chat.status();
  if (!chat.ok()) return TemplateProblem(chat.status(), "chat template");
  return chat;
}

StatusOr<Prompt> ChatPrompt::EncodeWhole(std::span<const ChatMessage> messages) const {
  KV_ASSIGN_OR_RETURN(RenderedChat chat,
                      Render(messages, WantedPlaces::kNone, nullptr, /*may_truncate=*/false));
  return std::move(chat.prompt);
}

StatusOr<Prompt> ChatPrompt::Encode(std::span<const ChatMessage> messages, WantedPlaces places,
                                    SequenceOptions* answer, AnswerParser::Options* format,
                                    size_t* dropped_count) const {
  KV_ASSIGN_OR_RETURN(RenderedChat chat, Render(messages, places, dropped_count));
  format->format = template_.answer_format();
  format->prompt_end = AnswerParser::EndOfPrompt(chat.text.view());
  answer->shown_control_tokens =
      ControlTokensOf(format->format, /*with_calls=*/false, text_->tokenizer());
  if (!format->format.thoughts.open.empty()) {
    answer->thoughts = ThoughtTracker(
        format->format, text_->tokenizer(),
        {.prompt_end = format->prompt_end, .budget_tokens = template_.BudgetFor({})});
  }
  return std::move(chat.prompt);
}

ChatWithWords ChatPrompt::WithWords(std::vector<ChatMessage> messages) const {
  return [this, messages = std::move(messages)](std::string_view words, bool /*text_only*/) {
    std::vector<ChatMessage> longer = messages;
    longer.back().content += words;
    StatusOr<RenderedChat> chat = Render(longer, WantedPlaces::kNone);
    return chat.ok() ? std::optional(*std::move(chat)) : std::nullopt;
  };
}

std::optional<Prompt> ChatPrompt::EncodeBeforeWords(std::vector<ChatMessage> messages) const {
  return PromptBeforeWords(WithWords(std::move(messages)));
}

std::optional<Prompt> ChatPrompt::PredictNext(std::vector<ChatMessage> messages,
                                              const std::string& answer_text,
                                              const PromptPlaces& asked, bool foresees_cuts,
                                              bool answer_is_reusable) const {
  const StatusOr<RenderedChat> last =
      Render(std::span(messages).first(messages.size() - 1), WantedPlaces::kNone);
  if (!last.ok()) return std::nullopt;
  const std::string computed = last->text.bytes() + answer_text;
  messages.push_back({"user", ""});
  const ChatWithWords chat = WithWords(messages);
  std::optional<Prompt> prompt = PredictNextPrompt(
      chat, answer_is_reusable ? std::optional<std::string_view>(computed) : std::nullopt, asked);
  if (prompt.has_value() || !foresees_cuts) return prompt;
  std::vector<std::string_view> questions;
  for (const ChatMessage& message : std::span(messages).first(messages.size() - 1)) {
    if (message.role == "user") questions.emplace_back(message.content);
  }
  return PredictAfterLongQuestion(chat, questions, computed, asked);
}

}  // namespace kvasir
