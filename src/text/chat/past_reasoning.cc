#include "text/chat/past_reasoning.h"

#include <fmt/core.h>

#include <algorithm>
#include <cctype>
#include <charconv>

#include "text/chat/chat_template.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/jinja/parser.h"
#include "text/marker.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

// The variables of published templates, each with the value that preserves reasoning.
constexpr std::pair<std::string_view, bool> kReasoningSwitches[] = {
    {"preserve_reasoning", true}, {"preserve_thinking", true},
    {"keep_past_thinking", true}, {"clear_thinking", false},
    {"drop_thinking", false},     {"truncate_history_thinking", false}};

constexpr std::string_view kReasoningPlaceholder = "kvreasoning";  // A number and ';' follow.

constexpr size_t kFirstTurnMessages = 6, kAllTrialMessages = 8;
ChatInput TrialChat(size_t message_count) {
  const Value all = jinja::ParseJson(R"([
    {"role": "system", "content": "kvrules"}, {"role": "user", "content": "kvfirst"},
    {"role": "assistant", "content": "kvwords", "tool_calls": [{"id": "call00001",
     "type": "function", "function": {"name": "kvtool", "arguments": {"p": "v"}}}]},
    {"role": "tool", "tool_call_id": "call00001", "content": "r"},
    {"role": "assistant", "content": "", "reasoning_content": "kvplan", "tool_calls": [{"id":
     "call00002", "type": "function", "function": {"name": "kvtool", "arguments": {"p": "kvarg"}}}]},
    {"role": "tool", "tool_call_id": "call00002", "content": "kvresult"},
    {"role": "assistant", "content": "kvanswer", "reasoning_content": "kvconclusion"},
    {"role": "user", "content": "kvsecond"}])")
                        .value();
  const auto first = std::span(all.items()).first(message_count);
  ChatInput chat;
  chat.messages = Value::Sequence(jinja::ValueList(first.begin(), first.end()));
  chat.tools = jinja::ParseJson(R"([{"type": "function", "function": {"name": "kvtool",
    "description": "d", "parameters": {"type": "object", "required": ["p"],
    "properties": {"p": {"type": "string", "description": "d"}}}}}])")
                   .value();
  chat.now = ParseIsoTime("2026-01-02").value();
  chat.effort.thinks = true;
  chat.preserve_reasoning = true;
  return chat;
}

bool IsOfDottedName(char c) {
  return std::isalnum(static_cast<uint8_t>(c)) != 0 || c == '_' || c == '.';
}

// Each "a.b" of a {% set a.b = ... %}. Only such a member carries a value out of a loop.
std::vector<std::string_view> AssignedMembers(std::string_view source) {
  constexpr size_t kMaxMembers = 32;  // Each costs two parses.
  constexpr std::string_view kSet = "set ";
  std::vector<std::string_view> names;
  for (size_t at = 0;
       names.size() < kMaxMembers && (at = source.find(kSet)) != std::string_view::npos;) {
    source = TrimLeft(source.substr(at + kSet.size()));
    const std::string_view name(source.begin(), std::ranges::find_if_not(source, IsOfDottedName));
    if (name.find('.') != std::string_view::npos && std::ranges::count(names, name) == 0)
      names.push_back(name);
  }
  return names;
}

// The template with `value` wherever it reads `name`; null if that does not parse.
std::shared_ptr<const jinja::Template> WithPinned(std::string_view source, std::string_view name,
                                                  std::string_view value) {
  std::string pinned;
  while (!source.empty()) {
    const std::string_view word(
        source.begin(),
        std::max(source.begin() + 1, std::ranges::find_if_not(source, IsOfDottedName)));
    pinned += word == name && !TrimRight(pinned).ends_with("set") ? value : word;
    source.remove_prefix(word.size());
  }
  auto tree = jinja::ParseTemplate(pinned);
  if (!tree.ok()) return nullptr;
  return *std::move(tree);
}

// Some clients leave the reasoning in the content, between its markers.
std::string_view TakeMarkedReasoning(const Enclosure& markers, std::string_view* text) {
  const std::string_view all = TrimLeft(*text), open = Trim(markers.open);
  const size_t end =
      all.starts_with(open) ? all.find(markers.close, open.size()) : std::string_view::npos;
  if (end == std::string_view::npos) return {};
  *text = all.substr(end + markers.close.size());
  return Trim(all.substr(open.size(), end - open.size()));
}

// Removes a marker and the white space after it from the end of `text`, if it is there.
bool CutMarker(std::string_view marker, std::string_view* text) {
  marker = Trim(marker);
  if (marker.empty() || !TrimRight(*text).ends_with(marker)) return false;
  *text = text->substr(0, TrimRight(*text).size() - marker.size());
  return true;
}

// `header` is what the template wrote before the content. It may end with empty reasoning.
void AppendWithReasoning(const AnswerFormat& format, std::string_view header,
                         std::string_view reasoning, TracedText* out) {
  const bool opens_text = CutMarker(format.text.open, &header);
  if (!format.channels) CutMarker(format.thoughts.close, &header);
  CutMarker(format.thoughts.open, &header);
  const ThoughtSpacing& spacing = format.spacing;
  out->Append(fmt::format("{}{}{}{}", header,
                          header.ends_with(spacing.before_open) ? "" : spacing.before_open,
                          Trim(format.thoughts.open), spacing.after_open),
              /*trusted=*/true);
  out->Append(reasoning, /*trusted=*/false);
  out->Append(spacing.before_close + format.thoughts.close + spacing.after_close +
                  (opens_text ? format.text.open : ""),
              /*trusted=*/true);
}

}  // namespace

PastReasoning FindPastReasoning(std::string_view source, const AnswerFormat& format,
                                const ReasoningTrial& render) {
  const ChatInput one_turn = TrialChat(kFirstTurnMessages),
                  two_turns = TrialChat(kAllTrialMessages);
  const auto shows = [&](const PastReasoning& how, std::string_view text) {
    return render(how, two_turns).find(text) != std::string::npos;
  };
  PastReasoning how;
  const std::string current = render(how, one_turn);
  if (current.find("kvplan") != std::string::npos && !shows(how, "kvplan")) {
    for (const std::string_view name : AssignedMembers(source)) {
      for (const char* value : {"(-1)", "false"}) {
        if (how.pinned != nullptr) break;
        const PastReasoning trial = {WithPinned(source, name, value)};
        if (shows(trial, "kvplan") && shows(trial, "kvsecond") &&
            render(trial, one_turn) == current)
          how = trial;
      }
    }
  }
  const auto try_setting = [&](bool* setting, std::string_view text) {
    *setting = true;
    *setting = shows(how, text);
  };
  if (how.pinned != nullptr) try_setting(&how.keeps_words, "kvwords");
  if (format.thoughts.open.empty()) return how;
  if (!shows(how, "kvconclusion")) try_setting(&how.inserts_before_answers, "kvconclusion");
  if (shows(how, "kvplan")) return how;
  // Some templates drop the calls of a message that has content, or write them first.
  how.inserts_before_calls = true;
  const std::string text = render(how, two_turns);
  how.inserts_before_calls = text.find("kvarg", text.find("kvplan")) != std::string::npos;
  return how;
}

std::optional<bool> ReadReasoningSwitch(const Value& variables) {
  for (const auto& [name, preserving] : kReasoningSwitches) {
    const Value* const given = FindMember(variables, name);
    if (given != nullptr && given->is(Kind::kBool)) return given->as_bool() == preserving;
  }
  return std::nullopt;
}

void AddReasoningSwitches(bool preserves,
                          std::vector<std::pair<std::string_view, Value>>* variables) {
  for (const auto& [name, preserving] : kReasoningSwitches) {
    variables->emplace_back(name, Value::Bool(preserves == preserving));
  }
}

Value TakeReasoning(const PastReasoning& how, const AnswerFormat& format, std::string_view member,
                    const Value& messages, std::vector<std::string>* taken) {
  jinja::ValueList written = messages.items();
  for (Value& message : written) {
    const bool inserts = ArrayMember(message, "tool_calls").empty() ? how.inserts_before_answers
                                                                    : how.inserts_before_calls;
    if (!inserts || member == "content" || StringMember(message, "role") != "assistant" ||
        !ArrayMember(message, "content").empty()) {
      continue;
    }
    std::string_view text = StringMember(message, "content");
    std::string_view reasoning = Trim(StringMember(message, member));
    if (reasoning.empty() && !format.channels)
      reasoning = TakeMarkedReasoning(format.thoughts, &text);
    if (reasoning.empty()) continue;
    TracedText content(fmt::format("{}{};", kReasoningPlaceholder, taken->size()),
                       /*trusted=*/true);
    text.remove_prefix(std::min(text.find_first_not_of('\n'), text.size()));
    if (!text.empty()) {  // It ends the content, and may have the markers of calls.
      const TracedText& given = FindMember(message, "content")->text();
      content.AppendSlice(given, given.size() - text.size(), given.size());
    }
    taken->emplace_back(reasoning);
    message = WithoutMember(message, member).With("content", Value::String(std::move(content)));
    if (!message.is(Kind::kDict)) return Value::None();
  }
  return Value::Sequence(std::move(written));
}

TracedText InsertReasoning(const AnswerFormat& format, const TracedText& prompt,
                           std::span<const std::string> taken) {
  TracedText out;
  size_t begin = 0;
  size_t next = 0;  // A template that repeats a placeholder must not multiply a long text.
  for (const TracedText::Run& run : prompt.runs()) {
    std::string_view rest = prompt.view().substr(begin, run.end - begin);
    for (size_t at = 0;
         run.trusted && (at = rest.find(kReasoningPlaceholder)) != std::string_view::npos;) {
      const size_t end = rest.find(';', at);
      if (end == std::string_view::npos) break;
      size_t index = taken.size();
      std::from_chars(&rest[at + kReasoningPlaceholder.size()], &rest[end], index);
      if (index >= next && index < taken.size()) {
        AppendWithReasoning(format, rest.substr(0, at), taken[index], &out);
        next = index + 1;
      } else {
        out.Append(rest.substr(0, at), /*trusted=*/true);
      }
      // White space here only separates the placeholder of an empty content from the calls.
      rest = TrimLeft(rest.substr(end + 1));
    }
    out.Append(rest, run.trusted);
    begin = run.end;
  }
  return out;
}

}  // namespace kvasir
