#include "text/chat/answer_format.h"

#include <algorithm>
#include <string>
#include <utility>

#include "text/chat/answer_probe.h"
#include "text/chat/chat_template.h"
#include "text/chat/harmony.h"
#include "text/marker.h"
#include "text/tokenizer/tokenizer.h"
#include "text/traced_text.h"

namespace kvasir {
namespace {

using CallSyntax = CallForm::Syntax;

// A form of calls that rendering does not show.
struct CallRow {
  enum class Use : uint8_t {
    kFamily,   // The model's own form, if its template does not render calls in that form.
    kVariant,  // Models write this as well as what their template renders.
    kMistake,  // Models write this by mistake or by habit, so it is only read.
  };
  std::string_view template_has;
  Use use;
  std::string_view open;
  std::string_view head = {};  // Empty: JSON describes the whole call.
  const char* between = nullptr;
  std::string_view close = {};
  bool python = false;
};

constexpr std::string_view kHermesHead = R"($name", "arguments": )";
constexpr CallRow kHermes = {kToolCallOpen,
                             CallRow::Use::kFamily,
                             "<tool_call>\n{\"name\": \"",
                             kHermesHead,
                             "}\n</tool_call>\n<tool_call>\n{\"name\": \"",
                             "}\n</tool_call>"};

constexpr CallRow ListRow(std::string_view template_has, CallRow::Use use, std::string_view open,
                          std::string_view close) {
  return {template_has, use, open, kHermesHead, R"(}, {"name": ")", close};
}

constexpr CallRow kCallRows[] = {
    kHermes,
    // Phi 4, Granite 3 and LFM 2 leave past calls to the content of messages.
    ListRow("<|tool_call|>", CallRow::Use::kFamily, R"(<|tool_call|>[{"name": ")",
            "}]<|/tool_call|>"),
    {"List of tools: ", CallRow::Use::kFamily, "<|tool_call_start|>[", "$name(", "), ",
     ")]<|tool_call_end|>", true},
    // Mistral's templates show ids that its models need not write.
    {"[ARGS]", CallRow::Use::kVariant, "[TOOL_CALLS]", "$name[ARGS]", "[TOOL_CALLS]"},
    {"[ARGS]", CallRow::Use::kMistake, "[TOOL_CALLS]", "$name[CALL_ID]$word[ARGS]", "[TOOL_CALLS]"},
    ListRow("[TOOL_CALLS]", CallRow::Use::kVariant, R"([TOOL_CALLS][{"name": ")", "}]"),
    {"<|tool_call|>", CallRow::Use::kMistake, "functools"},
    {"ipython", CallRow::Use::kMistake, "<|python_tag|>", "", ";"},
    {"ipython", CallRow::Use::kMistake, "<function=", "$name>", nullptr, "</function>"},
    // Every model may know the form of Hermes.
    {"", CallRow::Use::kMistake, kToolCallOpen, "", nullptr, kToolCallClose},
    {"", CallRow::Use::kMistake, kToolCallOpen, "$name", nullptr, kToolCallClose},
};

// For a model of which nothing is known.
constexpr CallRow kBareRows[] = {
    {"", CallRow::Use::kFamily, R"({"name": ")", kHermesHead, nullptr, "}"},
    {"", CallRow::Use::kMistake, "```json", "", nullptr, "```"},
    {"", CallRow::Use::kMistake, "```tool_call", "", nullptr, "```"},
    {"", CallRow::Use::kMistake, "```tool_code", "", nullptr, "```"},
    {"", CallRow::Use::kMistake, "functools"},
};

// Many templates only cut thoughts out of past answers, so the closing marker identifies a row.
struct ThoughtRow {
  std::string_view open, close;
  std::string_view template_has = close;
  std::string_view text_open = {}, text_close = {};
};

constexpr ThoughtRow kThoughtRows[] = {
    {"<think>", "</think>"},
    {"[THINK]", "[/THINK]"},
    {"<|START_THINKING|>", "<|END_THINKING|>"},
    {"<|channel>thought\n", "<channel|>"},
    {"<|inner_prefix|>", "<|inner_suffix|>"},
    // Kimi K3 builds each marker from three parts, which a probe cannot tell from three markers.
    {"<|open|>think<|sep|>", "<|close|>think<|sep|>", "<|end_of_msg|>", "<|open|>response<|sep|>",
     "<|close|>response<|sep|>"},
};

bool HasPart(std::string_view text, std::string_view part) {
  return text.find(part) != std::string_view::npos;
}

CallForm FormOf(const CallRow& row) {
  CallForm form = {
      .open = MarkerOf(row.open), .head = MarkerOf(row.head), .close = MarkerOf(row.close)};
  if (row.between != nullptr) form.between = MarkerOf(row.between);
  if (row.head.empty()) form.syntax = CallSyntax::kWholeJson;
  if (row.python) {
    form.syntax = CallSyntax::kMembers;
    form.members = {.key = MarkerOf("$key="), .separator = ",", .quote = "\"", .escapes = true};
  }
  form.written = row.use != CallRow::Use::kMistake;
  return form;
}

// If the name stands in a JSON object beside the arguments, this form reads that object with its
// members in any order.
std::optional<CallForm> AsWholeJson(const CallForm& form) {
  const std::string_view open = form.open, close = form.close;
  const size_t brace = open.find('{');
  if (form.syntax != CallSyntax::kJson || brace == std::string_view::npos ||
      !HasPart(open.substr(brace), "name\"") || !HasPart(close, "}")) {
    return std::nullopt;
  }
  std::string_view before = TrimRight(open.substr(0, brace));
  std::string_view after = TrimLeft(close.substr(close.rfind('}') + 1));
  CallForm whole = {.syntax = CallSyntax::kWholeJson, .turn_end = form.turn_end, .written = false};
  if (before.ends_with('[') && after.starts_with(']')) {
    before.remove_suffix(1);
    after.remove_prefix(1);
  } else if (form.between.has_value()) {
    const size_t begin = form.between->find('}') + 1;
    whole.between = form.between->substr(begin, form.between->find('{', begin) - begin);
  }
  whole.open = TrimRight(before);
  whole.close = after;
  if (before.empty()) whole.between = ";";  // As Llama 3 writes it.
  return whole;
}

// Models sometimes leave out the markers around a call. This form begins at the last tag before the
// name, if that tag speaks of a call.
std::optional<CallForm> WithoutOuterMarkers(const CallForm& form) {
  for (const std::string_view tag :
       {"<function", "<invoke", "<｜tool▁call▁begin｜>", "<|tool_call_begin|>"}) {
    const size_t at = form.open.find(tag);
    if (at == 0 || at == std::string::npos) continue;
    CallForm inner = form;
    inner.open.erase(0, at);
    inner.written = false;
    return inner;
  }
  return std::nullopt;
}

// Adds the rows of the table to what the probe has found.
void AddKnownCalls(std::string_view source, bool asks_for_hermes, AnswerFormat* format) {
  std::vector<CallForm>& calls = format->calls;
  const CallForm found = calls.empty() ? CallForm() : calls.front();
  for (const CallRow& row : kCallRows) {
    const bool is_found = row.use == CallRow::Use::kFamily &&
                          (found.syntax == CallSyntax::kMembers || found.open == row.open);
    if (!is_found && HasPart(source, row.template_has)) calls.push_back(FormOf(row));
  }
  const bool is_unknown = !calls.front().written;
  if (asks_for_hermes && !HasPart(source, kHermes.template_has)) calls.push_back(FormOf(kHermes));
  if (is_unknown) {
    for (const CallRow& row : kBareRows) calls.push_back(FormOf(row));
  }
  std::stable_partition(calls.begin(), calls.end(),
                        [](const CallForm& form) { return form.written; });
  std::vector<CallForm> all;
  for (CallForm& form : calls) {
    std::optional<CallForm> lenient = AsWholeJson(form);
    form.has_whole_json = lenient.has_value();
    if (!lenient.has_value()) lenient = WithoutOuterMarkers(form);
    // A model that is told how to call writes bare JSON only by mistake.
    if (asks_for_hermes && is_unknown && form.open.starts_with('{')) form.written = false;
    all.push_back(std::move(form));
    if (lenient.has_value()) all.push_back(*std::move(lenient));
  }
  for (CallForm& form : all) {
    const std::string_view first = BeforeFirstSlot(form.open);
    form.at_start = format->channels ? !form.open.starts_with(kToolCallOpen)
                                     : first.empty() || first.starts_with('{') ||
                                           (first.starts_with('[') && !BeginsWithTag(form));
  }
  calls = std::move(all);
}

// `shown` is what the template renders of an answer with thoughts, if it renders them.
void AddKnownThoughts(std::string_view source, std::string_view shown, AnswerFormat* format) {
  for (const ThoughtRow& row : kThoughtRows) {
    if (shown.empty() ? !HasPart(source, row.template_has) : !HasPart(shown, row.close)) continue;
    format->thoughts = {std::string(row.open), std::string(row.close)};
    format->text = {std::string(row.text_open), std::string(row.text_close)};
    format->spacing.after_open = row.open.substr(TrimRight(row.open).size());
    if (row.open == "<think>") format->spacing = {"", "\n", "\n", "\n\n"};  // As DeepSeek-R1.
    return;
  }
}

constexpr std::string_view kInklingCall = "<|content_invoke_tool_json|>";

// A probe finds channels by the header of the answer, which Inkling's template does not write.
AnswerFormat InklingFormat() {
  const std::string begin = "<|message_model|>";
  const std::string end = "<|end_message|>";
  const CallForm call = {
      .open = begin,
      .head = MarkerOf("$name" + std::string(kInklingCall) + R"({"name":"$name","args":)"),
      .between = "}" + end + begin,
      .close = "}" + end,
      .turn_end = "<|content_model_end_sampling|>",
      .at_start = true,
      .sorted_keys = true};
  // Also accepted: white space in the JSON, members in any order, and a header without the name.
  CallForm unnamed = call;
  unnamed.head = MarkerOf(std::string(kInklingCall) + R"({ "name" : "$name" , "args" :)");
  unnamed.written = false;
  CallForm spaced = unnamed;
  spaced.head.insert(spaced.head.begin(), kNameSlot);
  const auto in_any_order = [&](const std::string& name) {
    return CallForm{.syntax = CallSyntax::kWholeJson,
                    .open = begin,
                    .head = MarkerOf(name + std::string(kInklingCall)),
                    .close = end,
                    .turn_end = call.turn_end,
                    .written = false,
                    .at_start = true,
                    .arguments_key = "args"};
  };
  return {.calls = {call, spaced, unnamed, in_any_order("$name"), in_any_order("")},
          .thoughts = {begin + "<|content_thinking|>", end},
          .text = {begin + "<|content_text|>", end},
          .channels = true,
          .writes_header = true};
}

}  // namespace

AnswerFormat FindAnswerFormat(const ChatTemplate& parsed) {
  if (HasPart(parsed.source(), kInklingCall)) return InklingFormat();
  const AnswerProbe probe(parsed);
  AnswerFormat format;
  AddKnownThoughts(parsed.source(), probe.with_thoughts(), &format);
  probe.Complete(&format);
  AddHarmony(parsed.source(), &format);
  // The server describes the form of Hermes where a template hides tools or calls (tool_prompt.h).
  const ShownByTemplate& shown = parsed.shown_by_template();
  AddKnownCalls(parsed.source(), shown.tools == ShownByTemplate::Tools::kNo || !shown.calls,
                &format);
  return format;
}

AnswerFormat FindAnswerFormat(std::string_view template_source) {
  if (HasPart(template_source, kInklingCall)) return InklingFormat();
  AnswerFormat format;
  AddKnownThoughts(template_source, "", &format);
  AddHarmony(template_source, &format);
  AddKnownCalls(template_source, /*asks_for_hermes=*/false, &format);
  return format;
}

AnswerStart FindAnswerStart(const AnswerFormat& format, std::string_view prompt_end) {
  const auto ends_with = [&](std::string_view marker) {
    return !marker.empty() && TrimRight(prompt_end).ends_with(TrimRight(marker));
  };
  AnswerStart start;
  start.in_thoughts = ends_with(format.thoughts.open);
  start.may_think =
      !format.thoughts.open.empty() && (format.channels || !ends_with(format.thoughts.close));
  for (const CallForm& form : format.calls) {
    const std::string_view trigger = TriggerOf(format, form);
    if (form.written && !form.at_start && prompt_end.ends_with(trigger)) start.written = trigger;
  }
  return start;
}

std::string_view TriggerOf(const AnswerFormat& format, const CallForm& form) {
  const std::string_view fixed = BeforeFirstSlot(form.open);
  if (form.at_start && !BeginsWithTag(form)) {
    const auto* const mark = std::find_if_not(fixed.begin(), fixed.end(), IsWordByte);
    return fixed.substr(0, static_cast<size_t>(mark - fixed.begin()) + 1);
  }
  const size_t size = ThroughFirstTag(fixed).size();
  // A call may begin with the marker that ends a text.
  const bool ends_text = fixed.substr(0, size) == format.text.close;
  return fixed.substr(0, ends_text ? size + ThroughFirstTag(fixed.substr(size)).size() : size);
}

bool BeginsWithTag(const CallForm& form) {
  const std::string marker = form.open + form.head;
  const std::vector<std::string_view> units = UnitsOf(marker);
  return !marker.empty() && !IsWordByte(marker.front()) &&
         std::any_of(units.begin(), units.end(), IsTag);
}

bool EndsThoughts(const CallForm& form) {
  return form.written && !form.at_start && BeginsWithTag(form);
}

bool HasNameInJson(const CallForm& form) {
  return form.syntax == CallSyntax::kJson && form.open.ends_with('"');
}

std::vector<TokenId> ControlTokensOf(const AnswerFormat& format, bool with_calls,
                                     const Tokenizer& tokenizer) {
  std::string markers;
  const auto add = [&](std::string_view marker) { markers.append(marker).append("\n"); };
  for (const Enclosure* const part : {&format.thoughts, &format.text}) {
    add(part->open);
    add(part->close);
  }
  add(format.preamble);
  for (const CallForm& form : format.calls) {
    if (!with_calls) break;
    for (const std::string& marker : {form.open, form.head, form.between.value_or(""), form.close,
                                      form.members.key, form.members.close, form.members.quote}) {
      add(marker);
    }
  }
  std::vector<TokenId> found = tokenizer.EncodePrompt(TracedText(std::move(markers), true), false);
  std::erase_if(found, [&](TokenId token) {
    return !tokenizer.IsControl(token) || tokenizer.IsEndOfGeneration(token);
  });
  std::sort(found.begin(), found.end());
  found.erase(std::unique(found.begin(), found.end()), found.end());
  return found;
}

}  // namespace kvasir
