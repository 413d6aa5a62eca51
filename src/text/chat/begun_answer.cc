#include "text/chat/begun_answer.h"

#include <algorithm>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "text/chat/call_json.h"
#include "text/chat/members.h"
#include "text/marker.h"

namespace kvasir {
namespace {

class BegunRenderer {
 public:
  BegunRenderer(const ChatTemplate& chat_template, const ChatInput& input,
                RenderFallbacks* fallbacks)
      : template_(chat_template),
        format_(chat_template.answer_format()),
        input_(input),
        fallbacks_(fallbacks),
        message_(input.messages.items().back()),
        text_(StringMember(message_, "content")),
        thoughts_(thinks() ? StringMember(message_, "reasoning_content") : "") {}

  StatusOr<BegunPrompt> Render() {
    const bool opens = BeginsWith(format_.thoughts.open);
    const bool is_marked =
        opens || BeginsWith(format_.thoughts.close) || BeginsWith(format_.text.open);
    const bool is_plain = thoughts_.empty() && !is_marked && !text_.empty();
    const bool has_close = thinks() && text_.find(format_.thoughts.close) != std::string_view::npos;
    StatusOr<TracedText> head = InvalidArgument("not rendered");
    if (!is_plain || has_close) head = BeforeNewAnswer();
    const bool is_open = head.ok() && FindAnswerStart(format_, head->view()).in_thoughts;
    // The text goes on from thoughts that the template has opened.
    const bool closes = is_open && has_close;
    if (IsRefused(head) || (is_plain && !closes)) head = BeforeContent();
    if (IsRefused(head)) head = AsText(BeforeNewAnswer());
    KV_ASSIGN_OR_RETURN(head_, std::move(head));
    if (!thoughts_.empty()) {
      WriteThoughts(is_open);
    } else if (is_marked || closes) {
      WriteMarked(opens, closes && !opens);
    }
    answer_.Append(text_, /*trusted=*/false);
    head_.Append(answer_);
    return BegunPrompt{std::move(head_), answer_.size()};
  }

 private:
  static bool IsRefused(const StatusOr<TracedText>& text) {
    return text.status().code() == StatusCode::kInvalidArgument;
  }

  bool thinks() const { return !format_.thoughts.open.empty(); }

  bool BeginsWith(std::string_view marker) const {
    return thinks() && !marker.empty() && TrimLeft(text_).starts_with(Trim(marker));
  }

  // The prompt that asks for a new answer in place of the last message.
  StatusOr<TracedText> BeforeNewAnswer() const {
    const jinja::ValueList& messages = input_.messages.items();
    ChatInput input = input_;
    input.messages = jinja::Value::Sequence(jinja::ValueList(messages.begin(), messages.end() - 1));
    input.add_generation_prompt = true;
    return template_.Render(input, {}, fallbacks_);
  }

  // What the template writes before the content of the last message.
  StatusOr<TracedText> BeforeContent() const {
    constexpr std::string_view kPlaceholder = "kvbegunanswer";
    jinja::ValueList messages = input_.messages.items();
    messages.back() = message_.With("content", UntrustedString(kPlaceholder));
    if (!thoughts_.empty()) {
      messages.back() = messages.back().With("reasoning_content", UntrustedString(""));
    }
    ChatInput input = input_;
    input.messages = jinja::Value::Sequence(std::move(messages));
    input.add_generation_prompt = false;
    KV_ASSIGN_OR_RETURN(const TracedText text, template_.Render(input, {}, fallbacks_));
    const size_t at = text.view().rfind(kPlaceholder);
    if (at == std::string_view::npos) return InvalidArgument("the last message is not rendered");
    TracedText head = text.Slice(0, at);
    // Nemotron Nano 2 opens thoughts before it, but content is the text of the answer.
    if (FindAnswerStart(format_, head.view()).in_thoughts)
      head.Append(format_.thoughts.close, true);
    return head;
  }

  // `head` without the markers at its end with which the template begins the answer.
  TracedText WithoutMarkers(const TracedText& head) const {
    std::string_view kept = head.view();
    // With channels, the closing marker is also the header of an answer.
    const std::string_view close = format_.channels ? std::string_view() : format_.thoughts.close;
    for (const std::string_view marker :
         {Trim(format_.text.open), close, Trim(format_.thoughts.open)}) {
      if (marker.empty() || !TrimRight(kept).ends_with(marker)) continue;
      kept = kept.substr(0, TrimRight(kept).size() - marker.size());
    }
    return head.Slice(0, kept.size());
  }

  // Makes the prompt of a new answer end where the answer's text begins.
  StatusOr<TracedText> AsText(StatusOr<TracedText> head) const {
    if (!head.ok() || !thinks()) return head;
    TracedText text = WithoutMarkers(*head);
    text.Append(format_.text.open, /*trusted=*/true);
    return text;
  }

  void PrepareForOpeningMarker() {
    head_ = WithoutMarkers(head_);
    const std::string& space = format_.spacing.before_open;
    if (!head_.view().ends_with(space)) head_.Append(space, /*trusted=*/true);
  }

  void WriteThoughts(bool is_open) {
    const ThoughtSpacing& spacing = format_.spacing;
    if (!is_open) {
      PrepareForOpeningMarker();
      answer_.Append(std::string(Trim(format_.thoughts.open)) + spacing.after_open, true);
    }
    answer_.Append(text_.empty() ? thoughts_ : Trim(thoughts_), /*trusted=*/false);
    if (text_.empty()) return;
    answer_.Append(
        spacing.before_close + format_.thoughts.close + spacing.after_close + format_.text.open,
        /*trusted=*/true);
  }

  // Moves the text up to the end of its markers into the answer.
  void WriteMarked(bool opens, bool is_open) {
    if (opens && !IsBlank(text_.front())) {
      PrepareForOpeningMarker();
    } else if (!is_open) {
      head_ = WithoutMarkers(head_);
    }
    if (opens) TakeThrough(format_.thoughts.open);
    if (opens || is_open || BeginsWith(format_.thoughts.close)) {
      if (!TakeThrough(format_.thoughts.close)) return;
    }
    if (BeginsWith(format_.text.open)) TakeThrough(format_.text.open);
  }

  bool TakeThrough(std::string_view marker) {
    marker = Trim(marker);
    const size_t at = text_.find(marker);
    if (at == std::string_view::npos) return false;
    answer_.Append(text_.substr(0, at), /*trusted=*/false);
    answer_.Append(marker, /*trusted=*/true);
    text_.remove_prefix(at + marker.size());
    return true;
  }

  const ChatTemplate& template_;
  const AnswerFormat& format_;
  const ChatInput& input_;
  RenderFallbacks* const fallbacks_;
  const jinja::Value& message_;
  std::string_view text_;  // What answer_ lacks of the content.
  const std::string_view thoughts_;
  TracedText head_;  // The prompt before the answer.
  TracedText answer_;
};

// `schema` with the properties that `text` names in front, in its order.
jinja::Value InOrderOf(std::string_view text, const jinja::Value& schema, bool is_properties) {
  if (schema.is(jinja::Kind::kSequence)) {
    jinja::ValueList items = schema.items();
    for (jinja::Value& item : items) item = InOrderOf(text, item, false);
    return jinja::Value::Sequence(std::move(items));
  }
  if (!schema.is(jinja::Kind::kDict)) return schema;
  const auto& entries = schema.dict().entries;
  std::vector<std::pair<size_t, size_t>> order;  // Place in the text, and among the entries.
  for (const auto& [key, value] : entries) {
    std::string quoted = "\"";
    AppendJsonCharacters(key.view(), &quoted);
    order.emplace_back(is_properties ? text.find(quoted + "\":") : 0, order.size());
  }
  std::sort(order.begin(), order.end());
  auto sorted = std::make_shared<jinja::DictObject>();
  for (const auto& [place, index] : order) {
    const auto& [key, value] = entries[index];
    sorted->Set(key, InOrderOf(text, value, !is_properties && key.view() == "properties"));
  }
  return jinja::Value::Dict(std::move(sorted));
}

}  // namespace

StatusOr<BegunPrompt> RenderBegun(const ChatTemplate& chat_template, const ChatInput& input,
                                  RenderFallbacks* fallbacks) {
  return BegunRenderer(chat_template, input, fallbacks).Render();
}

BegunGrammar GrammarAfter(std::string_view begun, CallGrammarOptions options, GrammarCache* cache) {
  const auto attempt = [&]() -> Grammar::Shared {
    const StatusOr<Grammar::Shared> whole = MakeCallGrammar(options, cache);
    return whole.ok() ? (*whole)->After(begun, options.stop) : nullptr;
  };
  Grammar::Shared grammar = attempt();
  if (grammar != nullptr || !options.content.has_value()) return {grammar, grammar != nullptr};
  // A grammar has the properties in the order of the schema, but JSON Schema allows any. Each key
  // is searched for, so only the end of a long text counts, and a huge schema keeps its order.
  constexpr size_t kSearchedBytes = 4096;
  constexpr int64_t kMaxReorderedWeight = 128 << 10;
  if (options.content->weight() <= kMaxReorderedWeight) {
    const std::string_view end =
        begun.substr(begun.size() - std::min(begun.size(), kSearchedBytes));
    options.content = InOrderOf(end, *options.content, /*is_properties=*/false);
    grammar = attempt();
    if (grammar != nullptr) return {grammar, true};
  }
  options.content = jinja::Value::Dict({{"type", UntrustedString("object")}});
  return {attempt(), false};
}

}  // namespace kvasir
