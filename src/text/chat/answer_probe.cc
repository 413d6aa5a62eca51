#include "text/chat/answer_probe.h"

#include <fmt/core.h>

#include <algorithm>
#include <utility>
#include <vector>

#include "text/chat/call_json.h"
#include "text/chat/chat_template.h"
#include "text/jinja/json.h"
#include "text/marker.h"

namespace kvasir {
namespace {

constexpr size_t kNowhere = std::string_view::npos;
constexpr size_t kMaxProbedBytes = 4096;  // The limit for what follows the question.
constexpr size_t kMaxTurnEndUnits = 8;

constexpr std::string_view kProbeTools =
    R"([{"type": "function", "function": {"name": "kvfirst", "description": "d", "parameters": )"
    R"({"type": "object", "properties": {"kva": {"type": "string", "description": "d"}}, )"
    R"("required": []}}}])";
constexpr std::string_view kOneArgument = R"({"kva": "kvx"})";
// Stands for the second call's name until the calls are told apart.
constexpr std::string_view kSecondName = "kvsecond";

// `text` before and behind the first `word`. Without that word, all of it and nothing.
std::string_view Before(std::string_view text, std::string_view word) {
  return text.substr(0, text.find(word));
}
std::string_view Behind(std::string_view text, std::string_view word) {
  const size_t at = text.find(word);
  return at == kNowhere ? std::string_view() : text.substr(at + word.size());
}

// The size of the units that both texts begin with.
size_t SharedStart(std::string_view a, std::string_view b) {
  const std::vector<std::string_view> first = UnitsOf(a), second = UnitsOf(b);
  size_t size = 0;
  for (size_t i = 0; i < std::min(first.size(), second.size()) && first[i] == second[i]; ++i) {
    size += first[i].size();
  }
  return size;
}

// Where an answer begins in `text`. `other` is another answer, which may share a header with it that
// the prompt lacks, but also the first words of a marker.
size_t HeaderSize(std::string_view text, std::string_view prompt, std::string_view other) {
  const size_t size = SharedStart(text, other);
  const bool is_header = size > 0 && (IsBlank(text[size - 1]) || text[size - 1] == '>');
  return std::max(SharedStart(text, prompt), is_header ? size : 0);
}

// The units that both texts end with, as `a` has them. White space is not compared.
std::string_view SharedEnd(std::string_view a, std::string_view b) {
  std::vector<std::string_view> first = UnitsOf(a), second = UnitsOf(b);
  for (auto* const units : {&first, &second}) {
    std::erase_if(*units, [](std::string_view unit) { return IsBlank(unit.front()); });
  }
  const auto shared =
      std::mismatch(first.rbegin(), first.rend(), second.rbegin(), second.rend()).first;
  if (shared == first.rbegin()) return {};
  return Trim(a.substr(static_cast<size_t>(shared.base()->data() - a.data())));
}

// `text` without `end`, if it ends so. White space is not compared.
std::optional<std::string_view> WithoutEnd(std::string_view text, std::string_view end) {
  for (end = TrimRight(end); !end.empty(); end = TrimRight(end.substr(0, end.size() - 1))) {
    text = TrimRight(text);
    if (!text.ends_with(end.back())) return std::nullopt;
    text.remove_suffix(1);
  }
  return text;
}

// `marker` with slots in place of numbers that stand alone, which count the calls.
std::string WithNumberSlots(std::string_view marker) {
  std::string changed;
  for (size_t at = 0; at < marker.size();) {
    const auto* const end = std::find_if_not(marker.begin() + at, marker.end(), IsWordByte);
    const std::string_view word(marker.begin() + at, std::max(end, marker.begin() + at + 1));
    changed += word.find_first_not_of("0123456789") == kNowhere ? MarkerOf("$number") : word;
    at += word.size();
  }
  return changed;
}

// `text` without the empty thoughts and the empty text that it may begin with.
std::string_view BehindParts(std::string_view text, const AnswerFormat& format) {
  for (const std::string_view close : {format.thoughts.close, format.text.close}) {
    const bool is_part = close == format.thoughts.close || !format.text.open.empty();
    if (is_part && !close.empty() && text.find(close) != kNowhere) text = Behind(text, close);
  }
  return TrimLeft(text);
}

// Makes one marker of those that stand before a string and before a number.
bool MergeKeys(std::string_view of_string, std::string_view of_number, MemberSyntax* members) {
  if (of_string.starts_with(of_number)) {
    members->quote = of_string.substr(of_number.size());
    members->key = of_number;
    return true;
  }
  // They differ in one word, which names the type.
  const auto* begin =
      std::mismatch(of_string.begin(), of_string.end(), of_number.begin(), of_number.end()).first;
  while (begin != of_string.begin() && IsWordByte(begin[-1])) --begin;
  const auto* const end = std::find_if_not(begin, of_string.end(), IsWordByte);
  members->string_type.assign(begin, end);
  members->key.assign(of_string.begin(), begin).append(1, kWordSlot).append(end, of_string.end());
  return begin != end && of_number.ends_with(std::string_view(end, of_string.end()));
}

}  // namespace

AnswerProbe::AnswerProbe(const ChatTemplate& parsed) : parsed_(parsed) {
  constexpr std::string_view kText = R"({"role": "assistant", "content": "kvtext")";
  with_tools_ = !Render(fmt::format("{}}}", kText)).empty();
  with_text_ = Render(fmt::format("{}}}", kText));
  prompt_ = Render("");
  with_thoughts_ = Render(
      fmt::format(R"({0}, "reasoning_content": "{1}", "reasoning": "{1}", "thinking": "{1}"}})",
                  kText, "kvthought"));
  if (Behind(with_thoughts_, "kvthought").find("kvtext") == kNowhere) with_thoughts_.clear();
}

std::string AnswerProbe::Render(std::string_view answer) const {
  ChatInput input;
  input.messages =
      jinja::ParseJson(fmt::format(R"([{{"role": "user", "content": "kvquestion"}}{}{}])",
                                   answer.empty() ? "" : ", ", answer))
          .value();
  if (with_tools_) input.tools = jinja::ParseJson(kProbeTools).value();
  if (parsed_.shown_by_template().functions_variable) {
    input.variables = jinja::ParseJson(R"({"functions": "[]", "datetime": ""})").value();
  }
  input.add_generation_prompt = answer.empty();
  input.now = ParseIsoTime("2026-01-02T03:04:05").value();
  input.adapt_tools = false;
  const StatusOr<TracedText> prompt =
      parsed_.Render(input, {.steps = 200'000, .value_bytes = 16 << 20, .output_bytes = 1 << 20});
  if (!prompt.ok()) return "";
  const std::string_view rest = Behind(prompt->view(), "kvquestion");
  if (rest.size() > kMaxProbedBytes || std::any_of(rest.begin(), rest.end(), IsSlot)) return "";
  return std::string(rest);
}

std::string AnswerProbe::RenderCalls(const Manner& manner, int count,
                                     std::string_view arguments) const {
  std::string given(arguments);
  if (manner.arguments_as_text) {
    given = "\"";
    AppendJsonCharacters(arguments, &given);
    given += '"';
  }
  std::string calls;
  for (int i = 0; i < count; ++i) {
    calls += fmt::format(
        R"({}{{"id": "kvid0000{}", "type": "function", "function": {{"name": "{}", "arguments": {}}}}})",
        i == 0 ? "" : ", ", i, i == 0 ? "kvfirst" : kSecondName, given);
  }
  std::string text = Render(fmt::format(
      R"({{"role": "assistant", "content": {}, "tool_calls": [{}]}})", manner.content, calls));
  text = ReplaceAll(text, "kvfirst", MarkerOf("$name"));
  for (const char* const id : {"kvid00000", "kvid00001"}) {
    text = ReplaceAll(text, id, MarkerOf("$word"));
  }
  return text;
}

void AnswerProbe::Complete(AnswerFormat* format) const {
  const Manner manners[] = {{"\"\""}, {"\"\"", true}, {"null"}, {"null", true}};
  const bool shows_text = with_text_.find("kvtext") != kNowhere;
  std::string_view before_text = shows_text ? Before(with_text_, "kvtext") : "";
  before_text.remove_prefix(
      HeaderSize(before_text, prompt_, RenderCalls(manners[0], 1, kOneArgument)));
  if (format->thoughts.open.empty() && !with_thoughts_.empty()) FindThoughts(before_text, format);
  if (!format->thoughts.open.empty() && !with_thoughts_.empty()) {
    format->spacing = FindSpacing(format->thoughts);
  }
  const std::string_view text_open = BehindParts(before_text, *format);
  const std::string_view text_close = ThroughFirstTag(TrimLeft(Behind(with_text_, "kvtext")));
  const std::vector<std::string_view> units = UnitsOf(text_open);
  if (format->text.open.empty() && std::any_of(units.begin(), units.end(), IsTag) &&
      Trim(text_open) != format->thoughts.open) {
    format->text = {std::string(text_open), std::string(IsTag(text_close) ? text_close : "")};
  }
  for (const Manner& manner : manners) {
    std::optional<CallForm> form = FindCalls(manner, *format);
    if (!form.has_value()) continue;
    if (form->open.empty() && form->between.has_value()) {
      // The prompt ends with the marker that every part of the answer begins with.
      const std::string_view shared = SharedEnd(*form->between, prompt_);
      form->open = shared;
      if (!shared.empty() && !text_open.empty())
        format->text.open = form->open + std::string(text_open);
    }
    if (IsTag(text_close) && form->open.starts_with(text_close)) format->text.close = text_close;
    format->calls.push_back(*std::move(form));
    return;
  }
}

// `before_text` is what an answer without thoughts has before its text.
void AnswerProbe::FindThoughts(std::string_view before_text, AnswerFormat* format) const {
  const std::string_view before = Before(with_thoughts_, "kvthought");
  const size_t header = SharedStart(before, prompt_);
  std::string_view open = Trim(before.substr(header));
  // The prompt may open the thoughts, in words that past answers lack or with a tag that they have.
  if (open.empty()) open = Trim(std::string_view(prompt_).substr(header));
  const std::vector<std::string_view> units = UnitsOf(TrimRight(before));
  std::string_view close = Trim(Before(Behind(with_thoughts_, "kvthought"), "kvtext"));
  if ((open.empty() || open == close) && !units.empty() && IsTag(units.back())) open = units.back();
  const std::string_view alone = Trim(WithoutEnd(close, before_text).value_or(""));
  if (!alone.empty()) close = alone;
  if (open.empty() || close.empty() || open == close) return;
  format->thoughts = {std::string(open), std::string(close)};
  // Channels end the thoughts by beginning the assistant's next message.
  format->channels =
      !IsTag(close) && SharedEnd(close, prompt_).size() > UnitsOf(close).back().size();
}

ThoughtSpacing AnswerProbe::FindSpacing(const Enclosure& thoughts) const {
  const auto first = [](std::string_view text) {
    return std::string(text.substr(0, text.size() - TrimLeft(text).size()));
  };
  const auto last = [](std::string_view text) {
    return std::string(text.substr(TrimRight(text).size()));
  };
  const std::string_view before = Before(with_thoughts_, "kvthought");
  const std::string_view behind = Behind(with_thoughts_, "kvthought");
  return {last(WithoutEnd(before, thoughts.open).value_or("")), last(before), first(behind),
          first(Behind(behind, thoughts.close))};
}

std::optional<CallForm> AnswerProbe::FindCalls(const Manner& manner,
                                               const AnswerFormat& format) const {
  const std::string name = MarkerOf("$name");
  std::string text = RenderCalls(manner, 2, kOneArgument);
  const bool several = text.find(kSecondName) != kNowhere;
  if (!several) text = RenderCalls(manner, 1, kOneArgument);
  const std::string_view before = Before(text, "kva");
  if (before.find(name) == kNowhere || Behind(text, "kva").find("kvx") == kNowhere) return {};
  CallForm form;
  const std::string_view open = Before(before, name);
  const size_t header = HeaderSize(open, prompt_, with_text_);
  form.open = WithNumberSlots(BehindParts(open.substr(header), format));
  const std::string_view to_key = before.substr(open.size());
  std::string value_end = "\"}";
  const std::optional<std::string_view> head = WithoutEnd(to_key, "{\"");
  if (head.has_value() && WithoutEnd(Before(Behind(text, "kva"), "kvx"), "\":\"") == "") {
    form.head = *head;
  } else if (!manner.arguments_as_text && FindMembers(manner, &form)) {
    value_end = form.members.quote + form.members.close;
  } else {
    return std::nullopt;
  }
  form.head = WithNumberSlots(form.head);
  text = ReplaceAll(text, "kva", MarkerOf("$key"));
  // What follows each call's arguments.
  std::vector<std::string_view> rests = {Behind(text, "kvx")};
  if (several) rests = {Before(rests[0], kSecondName), Behind(rests[0], "kvx")};
  for (std::string_view& rest : rests) {
    for (const char c : value_end) {
      if (IsBlank(c)) continue;
      if (!TrimLeft(rest).starts_with(c)) return std::nullopt;
      rest = TrimLeft(rest).substr(1);
    }
  }
  if (several) form.between = WithNumberSlots(rests.front());
  SplitEnd(rests.back(), &form);
  // Without a closing marker, members that were cut off would look complete.
  if (form.syntax == CallForm::Syntax::kMembers && form.close.empty()) return std::nullopt;
  return form;
}

// Divides what follows the last arguments into the markers of the call and those of any answer.
void AnswerProbe::SplitEnd(std::string_view last, CallForm* form) const {
  const std::string_view shared = SharedEnd(last, Behind(with_text_, "kvtext"));
  const std::string_view close = shared.empty() ? last : Before(last, shared);
  form->close = ReplaceAll(TrimRight(close), kSecondName, MarkerOf("$name"));
  const std::vector<std::string_view> units =
      UnitsOf(TrimRight(last.substr(TrimRight(close).size())));
  for (size_t i = 0; i < std::min(units.size(), kMaxTurnEndUnits); ++i) form->turn_end += units[i];
}

bool AnswerProbe::FindMembers(const Manner& manner, CallForm* form) const {
  const std::string name = MarkerOf("$name"), key = MarkerOf("$key");
  std::string text = RenderCalls(manner, 1, R"({"kva": "kvx", "kvb": 4711, "kvc": 4712})");
  for (const char* const each : {"kva", "kvb", "kvc"}) text = ReplaceAll(text, each, key);
  const std::string without = RenderCalls(manner, 1, "{}");
  const size_t begin = text.find(name);
  if (begin == kNowhere || Behind(Behind(text, "kvx"), "4711").find("4712") == kNowhere)
    return false;
  // These three end with a key. A closing marker may repeat the key before it.
  const std::string_view first = Before(text, "kvx");
  const std::string_view second = Before(Behind(text, "kvx"), "4711");
  const std::string_view third = Before(Behind(text, "4711"), "4712");
  const size_t first_key = first.rfind(key), third_key = third.rfind(key);
  if (first_key == kNowhere || third_key == kNowhere || second.rfind(key) == kNowhere) return false;
  // The head is the shortest beginning of a call that leaves the same key as later members have, and
  // the same end as a call without arguments has.
  size_t size = 0;
  for (const std::string_view unit : UnitsOf(first)) {
    size += unit.size();
    if (size > first_key || !without.starts_with(first.substr(0, size))) return false;
    const std::string_view key_open = TrimLeft(first.substr(size, first_key - size));
    const auto to_key = WithoutEnd(third.substr(0, third_key), key_open);
    const auto close = WithoutEnd(Behind(text, "4712"), std::string_view(without).substr(size));
    if (size <= begin || !to_key || !close || !to_key->starts_with(TrimRight(*close))) continue;
    MemberSyntax& members = form->members;
    if (!MergeKeys(first.substr(first_key), third.substr(third_key), &members)) return false;
    members.pad = members.key.substr(TrimRight(members.key).size());
    members.key = std::string(key_open).append(TrimRight(members.key));
    members.close = Trim(*close);
    members.separator = Trim(to_key->substr(TrimRight(*close).size()));
    if (members.close.empty()) members.key += std::exchange(members.pad, "");
    form->syntax = CallForm::Syntax::kMembers;
    form->head = first.substr(begin, size - begin);
    FindValues(manner, &members);
    return !(members.quote + members.close).empty() && second.starts_with(members.quote);
  }
  return false;
}

// Finds how strings with special characters are written, and arrays.
void AnswerProbe::FindValues(const Manner& manner, MemberSyntax* members) const {
  const std::string special = RenderCalls(manner, 1, R"({"kva": "kvx\\<kvy"})");
  members->escapes = !members->quote.empty() && special.find(R"(kvx\\)") != kNowhere;
  members->cdata = Before(special, "kvx").ends_with(kCdataOpen);
  const std::string array = RenderCalls(manner, 1, R"({"kva": ["kvx"]})");
  const MarkedText text = {.bytes = array, .ended = true};
  const std::string outer = ReplaceAll(members->key, MarkerOf("$key"), "kva");
  const size_t at = array.find(outer);
  if (at == kNowhere || members->close.empty()) return;
  const MarkerMatch item = MatchMarker(text, text.SkipSpace(at + outer.size()), members->key);
  if (item.fit == Fit::kYes) members->item = item.key;
}

}  // namespace kvasir
