#include "api/prompt/make_prompt.h"

#include <string>
#include <utility>
#include <vector>

#include "api/adapter_choice.h"
#include "api/prompt/cut_texts.h"
#include "api/prompt/damaged_images.h"
#include "api/prompt/document_choice.h"
#include "api/prompt/named_start.h"
#include "api/prompt/quoted_chat.h"
#include "api/prompt/request_template.h"
#include "base/counted.h"
#include "base/strings.h"
#include "engine/prompts/truncation.h"
#include "text/chat/history_fit.h"
#include "text/chat/members.h"
#include "text/chat/template_choice.h"
#include "text/jinja/unicode.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

constexpr int64_t kUsualBytesPerToken = 4;

void PrependSystem(const std::string& system, ChatInput* chat) {
  if (system.empty() || !chat->messages.is(jinja::Kind::kSequence)) return;
  jinja::ValueList messages = chat->messages.items();
  messages.insert(messages.begin(), PlainMessage("system", system));
  chat->messages = jinja::Value::Sequence(std::move(messages));
}

// Clients of Ollama put the text that /api/show gives them before each chat, and users add lines to it.
// Leaves only those lines of such a first message.
void RemoveRepeatedText(std::string_view named_text, ChatInput* chat) {
  if (!chat->messages.is(jinja::Kind::kSequence) || chat->messages.items().empty()) return;
  const jinja::Value first = chat->messages.items().front();
  const std::string_view text = WithoutOuterSpace(named_text);
  const std::string_view sent = WithoutOuterSpace(StringMember(first, "content"));
  if (!IsInstruction(first) || !sent.starts_with(text)) return;
  const std::string_view rest = sent.substr(text.size());
  const std::string_view gap = rest.substr(0, jinja::SkipSpaces(rest, 0));
  if (!rest.empty() && gap.find('\n') == std::string_view::npos) return;
  jinja::ValueList messages = chat->messages.items();
  messages.erase(messages.begin());
  if (!rest.empty()) {
    messages.insert(messages.begin(),
                    PlainMessage(StringMember(first, "role"), rest.substr(gap.size())));
  }
  chat->messages = jinja::Value::Sequence(std::move(messages));
}

void PrependNamedText(const ApiCall& call, ChatPromptInput* input) {
  std::string date;
  if (call.documents == nullptr) {
    input->named_text = {call.named_prompt, &call.named_prompt->text};
  } else {
    SetDocumentText(call, input);
    if (!input->date.has_value()) input->chat.date_text = DateTextOfLibraries(*call.model);
  }
  if (!input->chat.date_text.empty()) {
    const std::tm& day = call.local_time;
    date =
        fmt::format("\n\nToday: {}-{:02}-{:02}", day.tm_year + 1900, day.tm_mon + 1, day.tm_mday);
  }
  PrependSystem(*input->named_text + date, &input->chat);
}

// For a Jinja template without system messages, the text moves into the first question.
bool DropsSystemText(const ChatTemplate& chat_template) {
  return chat_template.go_template() != nullptr &&
         !chat_template.shown_by_template().system_message;
}

void NoteTruncation(size_t dropped_count, size_t cut_count, ChatPromptInput* input) {
  std::vector<std::string> steps;
  if (dropped_count > 0) steps.push_back("dropped " + Counted(dropped_count, "old message"));
  if (cut_count > 0) steps.push_back("cut the start of " + Counted(cut_count, "message"));
  if (steps.empty()) return;
  input->adjustments.Omit(
      Adjustments::kTruncated, input->field,
      fmt::format("Truncation {} to fit the context", JoinTexts(steps, " and ")));
}

// Renders the chat without its damaged images and the turns that do not fit.
StatusOr<RenderedChat> RenderShown(const ServedModel& model, const ChatTemplate& chat_template,
                                   ChatPromptInput& input, PromptUse use,
                                   const PromptOptions& options) {
  const Tokenizer& tokenizer = model.text->tokenizer();
  ImageReader* const images = options.images;
  if (images != nullptr) {
    KV_RETURN_IF_ERROR(
        ReplaceDamagedImages(*images, /*decodes=*/false, &input, &input.chat.messages));
  }
  ChatInput chat = input.chat;
  if (input.truncates && chat.messages.is(jinja::Kind::kSequence)) {
    // A chat that is likely to fit is tried first, so that it is tokenized only once.
    if (images == nullptr && input.quotes == nullptr && use >= PromptUse::kLookUp &&
        chat.messages.weight() < kUsualBytesPerToken * model.context_tokens) {
      input.shown_messages = chat.messages;
      StatusOr<RenderedChat> whole = PromptOfChat(chat_template, tokenizer, chat, options);
      const uint32_t room = RoomForAnswer(model.context_tokens, input.answer_tokens);
      if (whole.ok() && !whole->too_many_tokens.has_value() &&
          whole->prompt.tokens.size() + room <= model.context_tokens)
        return whole;
    }
    if (chat_template.go_template() != nullptr) {
      // Truncation would take a fault of the template for a lack of room, and drop its cause.
      const Status status = chat_template.Render(chat).status();
      if (status.code() == StatusCode::kInvalidArgument) return status;
    }
    PromptOptions limited = options;
    limited.context_tokens = model.context_tokens;
    KV_ASSIGN_OR_RETURN(const TruncatedChat rest,
                        TruncateChat(chat_template, tokenizer, chat, limited, input.answer_tokens));
    chat.messages = rest.messages;
    size_t cut_count = 0;
    if (input.cuts_messages) {
      const std::string_view kept =
          input.named_text != nullptr ? *input.named_text : std::string_view();
      KV_ASSIGN_OR_RETURN(cut_count,
                          CutLongMessages(chat_template, tokenizer, limited, kept, &chat));
    }
    NoteTruncation(rest.dropped_count, cut_count, &input);
  }
  if (input.quotes != nullptr && chat.messages.is(jinja::Kind::kSequence))
    AddQuotes(model, options, input, &chat);
  const auto render = [&] {
    if (images != nullptr) images->ForgetFailure();
    input.shown_messages = chat.messages;
    return use == PromptUse::kText
               ? RenderChat(chat_template, chat, input.continue_final_message, images)
               : PromptOfChat(chat_template, tokenizer, chat, options);
  };
  // Images are decoded only after the limits are checked, so some damage shows late.
  StatusOr<RenderedChat> rendered = render();
  if (images == nullptr ||
      !(use == PromptUse::kText ? rendered.ok() : images->has_damaged_pixels()))
    return rendered;
  KV_RETURN_IF_ERROR(ReplaceDamagedImages(*images, /*decodes=*/true, &input, &chat.messages));
  return render();
}

// Adds the model's system text and examples.
void AddPreset(const ServedModel& model, ChatPromptInput* input) {
  jinja::Value& messages = input->chat.messages;
  if (!messages.is(jinja::Kind::kSequence)) return;
  const bool is_chat = !input->earlier_tokens.has_value();
  const bool has_system = !messages.items().empty() && IsInstruction(messages.items().front());
  if (!has_system) PrependSystem(model.system, &input->chat);
  if (!is_chat && !input->earlier_tokens->empty()) return;  // Those have the examples.
  // Ollama puts them before a chat's own system message, but Jinja templates expect that one first.
  const bool is_go = model.TemplateOf(*input).go_template() != nullptr;
  messages = WithExamples(messages, model.examples, is_go && is_chat && has_system);
}

// Images stay marks here, so that those of dropped turns are not decoded.
std::optional<ApiError> CheckTruncatedChat(const ApiCall& call, const ChatPromptInput& input) {
  if (!call.adapter.is_activated() || !input.adjustments.made[Adjustments::kTruncated])
    return std::nullopt;
  const auto render = [&](const jinja::Value& messages) {
    ChatInput chat = input.chat;
    chat.messages = messages;
    return PromptOfChat(call.model->TemplateOf(input), call.model->text->tokenizer(), chat,
                        {.continue_final_message = input.continue_final_message});
  };
  const StatusOr<RenderedChat> whole = render(input.chat.messages);
  const StatusOr<RenderedChat> cut = whole.ok() ? render(input.shown_messages) : whole.status();
  if (!cut.ok())
    return RefusedField(input.field, "The chat template refuses these messages", cut.status());
  return CheckInvocationKept(call, call.adapter.InvocationsIn(whole->prompt.tokens),
                             cut->prompt.tokens, input.field);
}

}  // namespace

std::optional<ApiError> MakePrompt(const ServedModel& model, ChatPromptInput& input,
                                   const std::tm& now, PromptUse use, ImageReader::Options images,
                                   RenderedChat* out) {
  if (auto error = ChooseChatTemplate(model, &input)) return error;
  if (input.named_text != nullptr && DropsSystemText(model.TemplateOf(input))) {
    return BadField("model",
                    "The chat template has no place for a named prompt's text; use one that "
                    "prints .System");
  }
  // Counting or looking up a prompt gives no answer that could be wrong.
  if (use == PromptUse::kCompute) {
    if (model.TemplateOf(input).ignores_user())
      return BadField(input.field, "This model cannot chat, because {}", kIgnoresUser);
    if (auto error = input.question.CheckReadable()) return error;
  }
  input.chat.now = input.date.value_or(now);
  if (!std::exchange(input.has_preset, true)) AddPreset(model, &input);
  PromptOptions options = {.continue_final_message = input.continue_final_message};
  if (use >= PromptUse::kLookUp) options.context_tokens = model.context_tokens;
  options.marks = input.cache_marks;
  if (use == PromptUse::kCompute)
    options.places =
        options.marks.empty() ? model.any_engine().wanted_places() : WantedPlaces::kAll;
  std::optional<ImageReader> reader;
  if (!input.images.empty()) {
    options.images = &reader.emplace(*model.text->images(), input.images, std::move(images));
  }
  StatusOr<RenderedChat> rendered =
      RenderShown(model, model.TemplateOf(input), input, use, options);
  if (rendered.status().code() == StatusCode::kInvalidArgument && reader.has_value() &&
      !reader->failed_path().empty()) {
    return BadField(reader->failed_path(), "{}: {}", kImageRefusal, MessageOf(rendered.status()));
  }
  if (!rendered.ok()) {
    return RefusedField(input.field, "The chat template refuses these messages", rendered.status());
  }
  const bool is_counted = !rendered->prompt.tokens.empty();
  if (rendered->too_many_tokens.has_value() && (use == PromptUse::kCompute || !is_counted)) {
    ApiError error = model.TooLong(*rendered->too_many_tokens, 1, "messages", !is_counted);
    error.param = input.field;
    return error;
  }
  *out = *std::move(rendered);
  return std::nullopt;
}

std::optional<ApiError> MakePrompt(const ApiCall& call, ChatPromptInput& input, PromptUse use,
                                   const std::optional<std::string>& cache_salt,
                                   RenderedChat* out) {
  if (auto error = call.CheckBodyBytes(input.image_bytes)) return error;
  if (call.named_prompt != nullptr && !input.has_preset)
    RemoveRepeatedText(call.named_prompt->text, &input.chat);
  if (call.named_prompt != nullptr && input.named_text == nullptr) PrependNamedText(call, &input);
  const ServedModel& model = *call.model;
  ImageReader::Options images;
  if (cache_salt.has_value() && !input.images.empty()) {
    images.known = model.known_images.get();
    images.root = model.root(call.service.SaltOf(call.tenant, *cache_salt));
  }
  std::optional<ApiError> refusal;
  images.hold = [&](size_t bytes) {
    refusal = call.Hold(bytes);
    return refusal.has_value() ? ResourceExhausted("{}", refusal->message) : OkStatus();
  };
  std::optional<ApiError> error =
      MakePrompt(model, input, call.local_time, use, std::move(images), out);
  if (!error.has_value()) error = CheckTruncatedChat(call, input);
  if (!error.has_value() && !input.adjustments.omitted.empty()) {
    call.exchange->reply_headers().Add(kOmittedField, JoinedNames(input.adjustments.omitted));
  }
  if (!error.has_value()) return input.images.empty() ? std::nullopt : call.Hold(out->pixel_bytes);
  if (!refusal.has_value()) return error;
  refusal->message = error->message;
  refusal->param = error->param;
  return refusal;
}

}  // namespace kvasir
