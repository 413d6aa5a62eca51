#include "text/chat/history_fit.h"

#include <fmt/core.h>

#include <algorithm>
#include <cctype>
#include <iterator>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "text/chat/image_marks.h"
#include "text/chat/members.h"
#include "text/chat/tool_prompt.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

// The text of a message that only a template's rules ask for. Some templates refuse an empty one.
constexpr const char* kFillerText = "...";

// A message while it is rewritten.
struct Utterance {
  std::string role;
  std::string text = {};
  std::string thoughts = {};
  jinja::ValueList calls = {};
  std::optional<size_t> answers = {};  // For a result: which call of the message before it.
  Value given = {};                    // The client's message, for its other members.
  TracedText call_list = {};           // Follows the text. Its markers may be control tokens.

  bool instructs() const { return role == "system" || role == "developer"; }
};
using Utterances = std::vector<Utterance>;

void AddParagraph(std::string_view more, std::string* text, std::string_view gap = "\n\n") {
  if (!text->empty() && !more.empty()) *text += gap;
  *text += more;
}

std::string WordsOfMessage(const Value& message) {
  std::string text(StringMember(message, "content"));
  for (const Value& part : ArrayMember(message, "content")) {
    AddParagraph(StringMember(part, "text"), &text, "\n");
  }
  return text;
}

Utterance ReadUtterance(const Value& message) {
  const std::span<const Value> calls = ArrayMember(message, "tool_calls");
  return {.role = std::string(StringMember(message, "role")),
          .text = WordsOfMessage(message),
          .thoughts = std::string(StringMember(message, "reasoning_content")),
          .calls = {calls.begin(), calls.end()},
          .given = message};
}

// The members keep their order, because some templates print a whole message.
Value WriteUtterance(const Utterance& message, std::string_view thoughts_member) {
  auto written = std::make_shared<jinja::DictObject>();
  const auto set = [&](std::string_view name, Value value) {
    written->Set(UntrustedString(name), std::move(value));
  };
  if (message.given.is(Kind::kDict)) {
    for (const auto& [name, value] : message.given.dict().entries) {
      if (name.view() == kMergedInstructions) continue;
      // Templates ask whether these members exist, and not whether they are empty.
      if (name.view() == "tool_calls" && message.calls.empty()) continue;
      const bool moved = message.thoughts.empty()
                             ? !value.is(Kind::kString) || !value.view().empty()
                             : thoughts_member != "reasoning_content";
      if (name.view() != "reasoning_content" || !moved) written->Set(name, value);
    }
  }
  set("role", UntrustedString(message.role));
  if (!message.given.is(Kind::kDict) || message.text != WordsOfMessage(message.given)) {
    set("content", UntrustedString(message.text));
  }
  if (!message.call_list.empty()) {
    TracedText content(message.text, /*trusted=*/false);
    content.Append(message.call_list);
    set("content", Value::String(std::move(content)));
  }
  if (!message.thoughts.empty() && thoughts_member == "content") {
    const auto part = [](std::string_view type, std::string_view text) {
      return Value::Dict({{"type", UntrustedString(type)}, {type, UntrustedString(text)}});
    };
    set("content",
        Value::Sequence({part("thinking", message.thoughts), part("text", message.text)}));
  } else if (!message.thoughts.empty()) {
    set(thoughts_member, UntrustedString(message.thoughts));
  }
  if (!message.calls.empty()) set("tool_calls", Value::Sequence(message.calls));
  return Value::Dict(std::move(written));
}

// Values that are too large become none.
StatusOr<Value> WriteUtterances(const Utterances& messages, std::string_view thoughts_member) {
  jinja::ValueList written;
  for (const Utterance& message : messages) {
    written.push_back(WriteUtterance(message, thoughts_member));
  }
  const bool whole = std::ranges::all_of(written, [](const Value& v) { return v.is(Kind::kDict); });
  Value list = Value::Sequence(std::move(written));
  if (whole && !list.is(Kind::kNone)) return list;
  return ResourceExhausted("the messages have more than {} bytes", jinja::kMaxWeight);
}

void SetIfObject(Value* object, std::string_view name, Value value) {
  if (object->is(Kind::kDict)) *object = object->With(name, std::move(value));
}

Status WriteCallsIntoText(Utterance* message) {
  for (const Value& call : std::exchange(message->calls, {})) {
    KV_ASSIGN_OR_RETURN(const std::string text, CallAsText(call));
    AddParagraph(text, &message->text, "\n");
  }
  return OkStatus();
}

// The form that the template asks of the model, so that the model's own tokens come back.
Status WriteCallsAsList(const ShownByTemplate& shown, Utterance* message) {
  std::string items;
  for (const Value& call : std::exchange(message->calls, {})) {
    KV_ASSIGN_OR_RETURN(const std::string json, CallAsJson(call));
    AddParagraph(json, &items, ", ");
  }
  if (items.empty()) return OkStatus();
  message->call_list = {
      {shown.call_list_open, true}, {"[" + items + "]", false}, {shown.call_list_close, true}};
  return OkStatus();
}

// Returns the marks in `text`, and leaves a note in the place of each.
std::string TakeImageMarks(std::string* text) {
  std::string marks;
  std::string rest;
  size_t copied = 0;
  while (const std::optional<FoundMark> mark = FindImageMark(*text, copied)) {
    rest.append(*text, copied, mark->begin - copied).append("[The image follows below.]");
    marks += ImageMark(mark->id);
    copied = mark->end;
  }
  text->replace(0, copied, rest);
  return marks;
}

// Mistral's templates accept only ids of nine letters and digits. The hash is FNV-1a.
std::string NineCharacterId(std::string_view id) {
  const auto is_plain = [](unsigned char c) { return std::isalnum(c) != 0; };
  if (id.size() == 9 && std::ranges::all_of(id, is_plain)) return std::string(id);
  uint64_t hash = 0xcbf29ce484222325;
  for (const char c : id) hash = (hash ^ static_cast<uint8_t>(c)) * 0x100000001b3;
  return fmt::format("{:09x}", (hash ^ hash >> 32) & 0xf'ffff'ffff);
}

// Each step reads all messages and writes them anew. A step may leave an order of speakers that the
// template refuses, because the last step repairs that.
class HistoryFitter {
 public:
  HistoryFitter(const ShownByTemplate& shown, Utterances messages)
      : shown_(shown), messages_(std::move(messages)) {}

  StatusOr<Value> Fit(const Value& tools) {
    if (!shown_.late_system) PutInstructionsFirst();
    PlaceInstructions();
    JoinAnswers();
    if (!shown_.named_callers) ClearAssistantNames();
    PairResults();
    KV_RETURN_IF_ERROR(RepairCalls());
    if (!shown_.parallel_calls) SplitCalls();
    if (shown_.calls) SeparateWordsFromCalls();
    KV_RETURN_IF_ERROR(WriteUnshownAsText());
    MoveUnshownImages();
    KV_RETURN_IF_ERROR(AddTools(tools));
    FoldSystemMessage();
    Alternate();
    return WriteUtterances(messages_, shown_.thoughts);
  }

 private:
  bool LastIs(std::string_view role) const {
    return !messages_.empty() && messages_.back().role == role;
  }

  void JoinLast(Utterance message) {
    Utterance& last = messages_.back();
    AddParagraph(message.text, &last.text);
    AddParagraph(message.thoughts, &last.thoughts);
    std::ranges::move(message.calls, std::back_inserter(last.calls));
  }

  // Instructions right after the first question are the same in every session, so they begin it.
  void PutInstructionsFirst() {
    const auto question = std::ranges::find_if_not(messages_, &Utterance::instructs);
    if (question == messages_.end() || question->role != "user") return;
    std::string text;
    auto end = question + 1;
    for (; end != messages_.end() && end->instructs(); ++end) AddParagraph(end->text, &text);
    if (text.empty()) return;
    AddParagraph(question->text, &text);
    question->text = std::move(text);
    messages_.erase(question + 1, end);
  }

  // A message of the user begins a new turn, and many templates then drop the thoughts of the last
  // one. So a reminder that comes in the middle of a turn joins the result before it.
  void PlaceInstructions() {
    bool leading = true;
    bool within_turn = false;  // Nothing but reminders has come since a result.
    bool joins_user = false;   // The last message consists of instructions in the user's role.
    for (Utterance& message : std::exchange(messages_, {})) {
      if (message.role == "developer" &&
          !(messages_.empty() ? shown_.developer_first : shown_.developer_later)) {
        message.role = "system";
      }
      leading = leading && message.instructs();
      bool joins = std::exchange(joins_user, false) && message.role == "user";
      const bool reminds =
          message.instructs() || (message.role == "user" && IsOnlyReminders(message.text));
      within_turn = message.role == "tool" || (within_turn && reminds);
      if (leading) {
        joins = !messages_.empty() && !shown_.systems_in_a_row;
      } else if (within_turn && reminds) {
        joins = !(message.instructs() ? shown_.system_within_turn : shown_.user_within_turn);
      } else if (message.instructs() && !shown_.late_system) {
        message.role = "user";
        joins = LastIs("user");
        joins_user = true;
      }
      joins ? JoinLast(std::move(message)) : messages_.push_back(std::move(message));
    }
  }

  // Some clients send each part of an answer as a message of its own.
  void JoinAnswers() {
    for (Utterance& message : std::exchange(messages_, {})) {
      const bool joins = message.role == "assistant" && LastIs("assistant") &&
                         (!shown_.assistants_in_a_row ||
                          (!messages_.back().calls.empty() &&
                           !(shown_.results_without_call && shown_.parallel_calls)));
      joins ? JoinLast(std::move(message)) : messages_.push_back(std::move(message));
    }
  }

  // Agent frameworks name their assistants, but Inkling's template takes that for a tool's name.
  void ClearAssistantNames() {
    for (Utterance& message : messages_) {
      if (message.role == "assistant") SetIfObject(&message.given, "name", UntrustedString(""));
    }
  }

  // Finds the call of each result: by its id, or else by its place. Some templates print the name
  // of the function beside its result, but clients send only the id.
  void PairResults() {
    const Utterance* caller = nullptr;
    std::unordered_map<std::string_view, size_t> by_id;
    std::unordered_set<std::string_view> all_ids;
    size_t place = 0;
    bool adjacent = false;
    for (Utterance& message : messages_) {
      if (!message.calls.empty()) {
        caller = &message;
        by_id = std::unordered_map<std::string_view, size_t>();
        for (size_t i = 0; i < message.calls.size(); ++i) {
          const std::string_view id = StringMember(message.calls[i], "id");
          if (id.empty()) continue;
          by_id.emplace(id, i);
          all_ids.insert(id);
        }
        place = 0;
      }
      adjacent = !message.calls.empty() || (adjacent && message.role == "tool");
      if (message.role != "tool" || caller == nullptr) continue;
      const std::string_view id = StringMember(message.given, "tool_call_id");
      const auto found = by_id.find(id);
      if (found == by_id.end() && (!adjacent || all_ids.contains(id))) continue;
      const size_t call =
          found != by_id.end() ? found->second : std::min(place, caller->calls.size() - 1);
      ++place;
      if (adjacent) message.answers = call;
      const Value* const function = FindMember(caller->calls[call], "function");
      const Value* const name = function == nullptr ? nullptr : FindMember(*function, "name");
      if (name != nullptr && FindMember(message.given, "name") == nullptr) {
        SetIfObject(&message.given, "name", *name);
      }
    }
  }

  // Arguments that were cut off stay visible as the value of a single argument.
  Status RepairArguments(Value* call) const {
    const Value* const function = FindMember(*call, "function");
    if (function == nullptr || !function->is(Kind::kDict)) return OkStatus();
    const Value* const given = FindMember(*function, "arguments");
    if (given != nullptr && !given->is(Kind::kString)) return OkStatus();
    Value arguments = Value::Dict({});
    if (given != nullptr && given->view().find_first_not_of(" \t\r\n") != std::string_view::npos) {
      if (shown_.broken_arguments) return OkStatus();
      const StatusOr<Value> parsed = jinja::ParseJson(given->view(), jinja::kMaxInnerJsonValues);
      if (parsed.ok() && parsed->is(Kind::kDict)) return OkStatus();
      arguments = Value::Dict({{"arguments", *given}});
    }
    if (shown_.arguments == ToolArgumentForm::kJsonText) {
      KV_ASSIGN_OR_RETURN(const std::string text, ShownJson(arguments));
      arguments = UntrustedString(text);
    }
    SetIfObject(call, "function", function->With("arguments", arguments));
    return OkStatus();
  }

  // The id that the template gets in place of `given`, which may be empty.
  std::string FittedId(std::string_view given, bool of_call) {
    std::string id(given);
    if (id.empty() && shown_.bare_calls) return id;
    const bool repeated = of_call && !shown_.repeated_ids && !used_ids_.insert(id).second;
    if (id.empty() || repeated) id += fmt::format("call{:05}", made_id_count_++);
    return shown_.foreign_ids ? id : NineCharacterId(id);
  }

  Status RepairCalls() {
    const auto set_id = [](Value* object, std::string_view member, std::string_view id) {
      if (id != StringMember(*object, member)) SetIfObject(object, member, UntrustedString(id));
    };
    const Utterance* caller = nullptr;
    for (Utterance& message : messages_) {
      for (Value& call : message.calls) {
        caller = &message;
        KV_RETURN_IF_ERROR(RepairArguments(&call));
        set_id(&call, "id", FittedId(StringMember(call, "id"), /*of_call=*/true));
        if (!shown_.bare_calls) SetIfObject(&call, "type", UntrustedString("function"));
      }
      if (message.role != "tool") continue;
      std::string id = FittedId(StringMember(message.given, "tool_call_id"), /*of_call=*/false);
      if (caller != nullptr && message.answers.has_value() && !id.empty()) {
        const std::string_view of_call = StringMember(caller->calls[*message.answers], "id");
        if (!of_call.empty()) id = of_call;
      }
      // A call that runs for long has further results, which some templates take for copies.
      if (!shown_.repeated_ids && !answered_ids_.insert(id).second) {
        id = FittedId(id, /*of_call=*/true);
      }
      set_id(&message.given, "tool_call_id", id);
    }
    return OkStatus();
  }

  // Each call becomes a message, and is followed by its results.
  void SplitCalls() {
    Utterances given = std::exchange(messages_, {});
    for (auto next = given.begin(); next != given.end();) {
      Utterance& message = *next++;
      const jinja::ValueList calls = std::exchange(message.calls, {});
      messages_.push_back(std::move(message));
      if (calls.empty()) continue;
      const auto end = std::find_if(next, given.end(),
                                    [](const Utterance& m) { return !m.answers.has_value(); });
      std::stable_sort(
          next, end, [](const Utterance& a, const Utterance& b) { return a.answers < b.answers; });
      for (size_t i = 0; i < calls.size(); ++i) {
        if (i > 0) messages_.push_back({"assistant"});
        messages_.back().calls = {calls[i]};
        for (; next != end && next->answers == i; ++next) messages_.push_back(std::move(*next));
      }
    }
  }

  // Words that the template would drop become a message before the call. If it refuses that too,
  // they are quoted in the result.
  void SeparateWordsFromCalls() {
    Utterances given = std::exchange(messages_, {});
    size_t last_answer = 0;
    for (size_t i = 0; i < given.size(); ++i) {
      if (given[i].role == "assistant" && given[i].calls.empty()) last_answer = i;
    }
    for (size_t i = 0; i < given.size(); ++i) {
      Utterance& message = given[i];
      const bool has_both = !message.calls.empty() && !message.text.empty();
      const bool dropped =
          has_both && !(i < last_answer ? shown_.words_with_past_calls : shown_.words_with_calls);
      if (dropped && !shown_.assistants_in_a_row && i + 1 < given.size()) {
        given[i + 1].text = fmt::format("(Before the call, the assistant said: {})\n\n{}",
                                        std::exchange(message.text, {}), given[i + 1].text);
      } else if (dropped) {
        messages_.push_back({"assistant", std::exchange(message.text, {})});
      } else if (has_both && !message.thoughts.empty() && !shown_.thoughts_with_words) {
        AddParagraph(std::exchange(message.text, {}), &message.thoughts);
      }
      messages_.push_back(std::move(message));
    }
  }

  // Results in a row become one message of the user.
  Status WriteUnshownAsText() {
    bool after_result = false;
    for (Utterance& message : std::exchange(messages_, {})) {
      if (!shown_.call_list_open.empty()) KV_RETURN_IF_ERROR(WriteCallsAsList(shown_, &message));
      if (!shown_.calls) KV_RETURN_IF_ERROR(WriteCallsIntoText(&message));
      const bool as_text =
          message.role == "tool" &&
          (!shown_.results || (!message.answers.has_value() && !shown_.results_without_call));
      if (as_text && after_result) {
        AddParagraph(ResultAsText(message.text), &messages_.back().text, "\n");
      } else {
        messages_.push_back(as_text ? Utterance{"user", ResultAsText(message.text)}
                                    : std::move(message));
      }
      after_result = as_text;
    }
    if (messages_.empty() || shown_.calls_at_the_end) return OkStatus();
    return WriteCallsIntoText(&messages_.back());
  }

  // Images that the template would drop or refuse go into the user's next message, or into a new one
  // before the next answer.
  void MoveUnshownImages() {
    std::string marks;
    for (Utterance& message : std::exchange(messages_, {})) {
      if (message.role == "user") {
        message.text.insert(0, std::exchange(marks, {}));
      } else if (message.role == "assistant" && !marks.empty()) {
        messages_.push_back({"user", std::exchange(marks, {})});
      }
      const bool is_shown = message.role == "user" ||
                            (message.role == "tool" && shown_.result_images) ||
                            (message.role == "system" && shown_.system_images);
      if (!is_shown) marks += TakeImageMarks(&message.text);
      messages_.push_back(std::move(message));
    }
    if (!marks.empty()) messages_.push_back({"user", std::move(marks)});
  }

  Status AddTools(const Value& tools) {
    using enum ShownByTemplate::Tools;
    if (shown_.tools == kYes || tools.is(Kind::kNone) || tools.items().empty()) return OkStatus();
    if (messages_.empty() || messages_[0].role != "system") {
      messages_.insert(messages_.begin(), {"system"});
    }
    if (shown_.tools == kBesideSystemMessage) return OkStatus();
    KV_ASSIGN_OR_RETURN(const std::string text, ToolsAsText(tools));
    AddParagraph(text, &messages_[0].text);
    return OkStatus();
  }

  // A template without system messages gets the text before the first question. Mistral's put it
  // before the last question, but forget it unless that is the last message.
  void FoldSystemMessage() {
    if (messages_.empty() || messages_[0].role != "system") return;
    if (shown_.system_message && (shown_.system_before_result || LastIs("user"))) return;
    auto question = messages_.begin() + 1;
    if (shown_.system_message) {
      question = std::find_if(messages_.rbegin(), messages_.rend() - 1,
                              [](const Utterance& m) { return m.role == "user"; })
                     .base() -
                 1;
    }
    if (question == messages_.end() || question->role != "user") {
      messages_[0].role = "user";
      return;
    }
    AddParagraph(question->text, &messages_[0].text);
    question->text = std::move(messages_[0].text);
    messages_.erase(messages_.begin());
  }

  // Templates that want user and assistant in turns do not count calls and results.
  void Alternate() {
    bool has_user = false;
    bool awaits_answer = false;
    for (Utterance& message : std::exchange(messages_, {})) {
      const bool is_user = message.role == "user";
      const bool is_answer = message.role == "assistant" && message.calls.empty();
      if (is_user && LastIs("user") && !shown_.users_in_a_row) {
        JoinLast(std::move(message));
        continue;
      }
      if (is_user && awaits_answer && !LastIs("user") && !shown_.user_after_result) {
        messages_.push_back({"assistant", kFillerText});
      }
      const bool begins = !has_user && !is_user && !message.instructs();
      const bool answers_again = has_user && is_answer && !awaits_answer;
      if ((begins && !shown_.assistant_first) || (answers_again && !shown_.assistants_in_a_row)) {
        messages_.push_back({"user", kFillerText});
        has_user = awaits_answer = true;
      }
      const bool is_empty = message.text.empty() && message.call_list.empty();
      if ((is_user || is_answer) && is_empty && !shown_.empty_messages) {
        message.text = kFillerText;
      }
      has_user = has_user || is_user;
      awaits_answer = is_user || (awaits_answer && !is_answer);
      messages_.push_back(std::move(message));
    }
    if (!has_user && !messages_.empty() && messages_.back().instructs() && !shown_.without_user) {
      messages_.push_back({"user", kFillerText});
    }
  }

  const ShownByTemplate& shown_;
  Utterances messages_;
  std::unordered_set<std::string> used_ids_;
  std::unordered_set<std::string> answered_ids_;
  size_t made_id_count_ = 0;
};

}  // namespace

bool IsOnlyReminders(std::string_view text) {
  constexpr std::string_view kBlanks = " \t\r\n";
  constexpr std::string_view kClose = "</system-reminder>";
  size_t at = text.find_first_not_of(kBlanks);
  do {
    if (at == std::string_view::npos || !text.substr(at).starts_with("<system-reminder>")) {
      return false;
    }
    at = text.find(kClose, at);
    if (at == std::string_view::npos) return false;
    at = text.find_first_not_of(kBlanks, at + kClose.size());
  } while (at != std::string_view::npos);
  return true;
}

bool IsInstruction(const Value& message) {
  const std::string_view role = StringMember(message, "role");
  return role == "system" || role == "developer";
}

bool BeginsTurn(std::span<const Value> messages, size_t index) {
  if (StringMember(messages[index], "role") != "user") return false;
  return index == 0 || StringMember(messages[index - 1], "role") != "tool" ||
         !IsOnlyReminders(StringMember(messages[index], "content"));
}

StatusOr<Value> FitHistory(const ShownByTemplate& shown, const Value& tools,
                           const Value& messages) {
  Utterances read;
  size_t value_count = 0;
  for (const Value& message : messages.items()) {
    KV_ASSIGN_OR_RETURN(const Value converted,
                        WithToolArguments(message, shown.arguments, &value_count));
    if (!converted.is(Kind::kDict)) return ResourceExhausted("a message is too large or too deep");
    read.push_back(ReadUtterance(converted));
  }
  return HistoryFitter(shown, std::move(read)).Fit(tools);
}

StatusOr<Value> AsTranscript(const Value& messages, bool keep_last) {
  const jinja::ValueList& given = messages.items();
  Utterances written;
  std::string transcript;
  for (size_t i = 0; i + (keep_last ? 1 : 0) < given.size(); ++i) {
    Utterance message = ReadUtterance(given[i]);
    if (i == 0 && message.instructs()) {
      written.push_back(std::move(message));
      continue;
    }
    KV_RETURN_IF_ERROR(WriteCallsIntoText(&message));
    AddParagraph(fmt::format("{}: {}", message.role, message.text), &transcript);
  }
  written.push_back({"user", std::move(transcript)});
  if (keep_last && !given.empty()) written.push_back(ReadUtterance(given.back()));
  return WriteUtterances(written, "reasoning_content");
}

}  // namespace kvasir
