#include "text/chat/shown_by_template.h"

#include <fmt/format.h>

#include <algorithm>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "text/chat/chat_template.h"
#include "text/chat/content_form.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"
#include "text/chat/tool_prompt.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr std::string_view kPlainParameter = R"({"type": "string", "description": "d"})";

// Renders conversations that are spelled with a letter for each message:
//   s system   d developer   u user   a assistant   r result   U, A without text
//   c a call   w with words   t with thoughts   x with both   p two calls   b broken arguments
//   n a call by an assistant with a name   o another role
class ConversationProbe {
 public:
  ConversationProbe(const ChatTemplate& parsed, const ShownByTemplate& shown)
      : parsed_(parsed), shown_(shown) {}

  // Whether the prompt has every text of the conversation.
  bool Shows(std::string_view letters) {
    const std::optional<std::string> prompt = Prompt(letters);
    return prompt.has_value() && std::ranges::all_of(markers_, [&](const std::string& marker) {
             return prompt->find(marker) != std::string::npos;
           });
  }

  bool Has(std::string_view letters, std::string_view text) {
    const std::optional<std::string> prompt = Prompt(letters);
    return prompt.has_value() && prompt->find(text) != std::string::npos;
  }

  // Whether the messages `more` are shown, and leave the prompt of `letters` as it is.
  bool Appends(std::string_view letters, std::string_view more) {
    const std::string shorter = Prompt(letters).value_or("");
    const size_t end = shorter.rfind(markers_.back());
    const std::string longer = Prompt(std::string(letters).append(more)).value_or("");
    const auto added = markers_.end() - std::ssize(more);
    return end != std::string::npos && longer.compare(0, end, shorter, 0, end) == 0 &&
           std::all_of(added, markers_.end(), [&](const std::string& marker) {
             return longer.find(marker, end) != std::string::npos;
           });
  }

  // What the prompt gains if an image is added to the message with this number.
  std::string TextOfImage(std::string_view letters, size_t message) {
    const std::string two = Prompt(letters, {message, 2}).value_or("");
    const std::string one = Prompt(letters, {message, 1}).value_or(two);
    if (two.size() <= one.size()) return "";
    const auto end = std::mismatch(one.begin(), one.end(), two.begin()).second;
    return two.substr(end - two.begin(), two.size() - one.size());
  }

  int id_count = 10;                             // After so many calls, their ids repeat.
  std::string_view id_prefix = "call0000";       // Empty: calls have neither id nor type.
  std::string_view parameter = kPlainParameter;  // The schema of the tool's one. Empty: no tools.

 private:
  struct Images {
    size_t message;
    int count;
  };

  std::string Marker() { return markers_.emplace_back(fmt::format("7{:03}7", markers_.size())); }

  std::string Call(bool broken) {
    const std::string head = id_prefix.empty()
                                 ? ""
                                 : fmt::format(R"("id": "{}{}", "type": "function", )", id_prefix,
                                               call_count_ % id_count);
    ++call_count_;
    return fmt::format(
        R"({{{}"function": {{"name": "kvcall", "arguments": {}}}}})", head,
        broken ? R"("{\"p\": \")" + Marker() + '"' : R"({"p": "v)" + Marker() + R"("})");
  }

  std::string Calls(char letter) {
    std::string words = letter == 'w' || letter == 'x' ? '"' + Marker() + '"' : R"("")";
    std::string thoughts;
    if ((letter == 't' || letter == 'x') && shown_.thoughts == "content") {
      words = fmt::format(
          R"([{{"type": "thinking", "thinking": "{}"}}, {{"type": "text", "text": {}}}])", Marker(),
          words);
    } else if (letter == 't' || letter == 'x') {
      thoughts = fmt::format(R"("{}": "{}", )", shown_.thoughts, Marker());
    }
    std::string calls = Call(letter == 'b');
    if (letter == 'p') calls += ", " + Call(false);
    return fmt::format(R"({{"role": "assistant", "content": {}, {}{}"tool_calls": [{}]}})", words,
                       thoughts, letter == 'n' ? R"("name": "kvagent", )" : "", calls);
  }

  std::string Message(char letter) {
    // Calls and results that the template does not show are text when it gets them.
    if (letter == 'r' && shown_.results) {
      const std::string id = id_prefix.empty() ? ""
                                               : fmt::format(R"("tool_call_id": "{}{}", )",
                                                             id_prefix, result_count_ % id_count);
      const char* const name = result_count_++ < call_count_ ? R"("name": "kvcall", )" : "";
      return fmt::format(R"({{"role": "tool", {}{}"content": "{}"}})", name, id, Marker());
    }
    if (std::string_view("cwtxpbn").find(letter) != std::string_view::npos && shown_.calls) {
      return Calls(letter);
    }
    const char* role = "assistant";
    if (letter == 'u' || letter == 'U' || letter == 'r') role = "user";
    if (letter == 's') role = "system";
    if (letter == 'd') role = "developer";
    if (letter == 'o') role = "kvrole";
    return fmt::format(R"({{"role": "{}", "content": "{}"}})", role,
                       letter == 'U' || letter == 'A' ? "" : Marker());
  }

  std::optional<std::string> Prompt(std::string_view letters, Images images = {}) {
    markers_.clear();
    call_count_ = result_count_ = 0;
    jinja::ValueList messages;
    size_t value_count = 0;
    for (const char letter : letters) {
      const jinja::Value message = jinja::ParseJson(Message(letter)).value();
      messages.push_back(WithToolArguments(message, shown_.arguments, &value_count).value());
    }
    if (images.count > 0) {
      jinja::Value& message = messages[images.message];
      std::string text(StringMember(message, "content"));
      for (int i = 0; i < images.count; ++i) text += ImageMark("");
      message = message.With("content", UntrustedString(text + Marker()));
    }
    ChatInput input;
    std::vector<std::string> ids;
    input.messages = WithContentForm(shown_, jinja::Value::Sequence(std::move(messages)), &ids);
    if (!parameter.empty() && shown_.with_tools) {
      constexpr std::string_view kTools =
          R"([{{"type": "function", "function": {{"name": "kvtool", "description": "d", )"
          R"("parameters": {{"type": "object", "properties": {{"p": {}}}, "required": ["p"], )"
          R"("$defs": {{"D": {{"type": "string", "description": "kvdefined"}}}}}}}}}}])";
      input.tools = jinja::ParseJson(fmt::format(kTools, parameter)).value();
    }
    // Some templates show past thoughts only to a model that is going to think.
    input.variables = jinja::Value::Dict({{"enable_thinking", jinja::Value::Bool(true)}});
    if (shown_.functions_variable) {
      input.variables =
          input.variables.With("functions", UntrustedString(ShownJson(input.tools).value()))
              .With("datetime", UntrustedString(""));
    }
    input.now = ParseIsoTime("2026-01-02T03:04:05").value();
    input.adapt_tools = false;
    const StatusOr<TracedText> prompt =
        parsed_.Render(input, {.steps = 200'000, .value_bytes = 16 << 20, .output_bytes = 1 << 20});
    return prompt.ok() ? std::optional(prompt->bytes()) : std::nullopt;
  }

  const ChatTemplate& parsed_;
  const ShownByTemplate& shown_;  // As far as it is known.
  std::vector<std::string> markers_;
  int call_count_ = 0;
  int result_count_ = 0;
};

void ProbeTools(ConversationProbe& probe, ShownByTemplate* shown) {
  using enum ShownByTemplate::Tools;
  // These two settings are kept only if the template fails without them and works with them.
  for (bool* const setting : {&shown->functions_variable, &shown->with_tools}) {
    if (probe.Has("su", "") || probe.Has("u", "")) break;
    *setting = !*setting;
    if (!probe.Has("u", "")) *setting = !*setting;
  }
  if (!probe.Has("u", "kvtool"))
    shown->tools = probe.Has("su", "kvtool") ? kBesideSystemMessage : kNo;
  const std::string_view question = shown->tools == kYes ? "u" : "su";
  const auto has = [&](std::string_view parameter, std::string_view text) {
    probe.parameter = parameter;
    return shown->tools == kNo || probe.Has(question, text);
  };
  shown->references = has(R"({"$ref": "#/$defs/D"})", "kvdefined");
  shown->any_of = has(R"({"anyOf": [{"type": "string", "enum": ["kvword"]}]})", "kvword");
  shown->one_of = has(R"({"oneOf": [{"type": "string", "enum": ["kvword"]}]})", "kvword");
  shown->nested_schemas = has(R"({"type": "object", "description": "d", "properties":
      {"kvinner": {"type": "string", "description": "d"}}, "required": []})",
                              "kvinner");
  // The name is long, because some templates write "any" in place of a long type.
  shown->item_schemas = has(R"({"type": "array", "description": "d", "items": {"type": "object",
      "properties": {"kvinner_with_a_name_that_takes_more_than_fifty_letters": {"type": "string",
      "description": "d"}}, "required": []}})",
                            "kvinner");
  shown->type_lists = has(R"({"type": ["string", "null"], "description": "d"})", "kvtool");
  probe.parameter = {};
  shown->without_tools = probe.Has("u", "");
  probe.parameter = kPlainParameter;
}

void ProbeCalls(ConversationProbe& probe, ShownByTemplate* shown) {
  // The markers are numbered: the question has the first, the call the second.
  const bool calls = probe.Has("ucr", "70017") || probe.Has("uc", "70017");
  shown->results = probe.Has("ucr", "70027");
  shown->calls = calls;
  if (!probe.Shows("ucr")) return;
  const std::string_view usual = shown->thoughts;
  for (const std::string_view member :
       {usual, {"thinking"}, {"reasoning"}, {"tool_plan"}, {"content"}}) {
    shown->thoughts = member;
    // A template that prints parts as Python's text shows their type too.
    if (probe.Shows("utr") && !probe.Has("utr", "'thinking'")) break;
    shown->thoughts = usual;
  }
  shown->words_with_calls = probe.Shows("uwr");
  shown->words_with_past_calls = probe.Shows("uwrau");
  shown->thoughts_with_words =
      probe.Shows("uxr") || !shown->words_with_calls || !probe.Shows("utr");
  shown->parallel_calls = !shown->calls || !shown->results || probe.Shows("uprr");
  shown->results_without_call = !shown->results || (probe.Shows("ur") && probe.Shows("uar"));
  shown->named_callers = probe.Shows("unr") || !probe.Shows("ucr");
  shown->broken_arguments = probe.Shows("ubr");
  shown->system_before_result = probe.Shows("sucr");
  shown->user_after_result = probe.Shows("ucru");
  shown->calls_at_the_end = probe.Shows("uc");
  shown->system_within_turn = probe.Appends("sutr", "s") && probe.Shows("sucrsau");
  shown->user_within_turn = probe.Appends("utr", "u");
  const int own_count = std::exchange(probe.id_count, 2);
  shown->repeated_ids = !shown->parallel_calls || !shown->results || probe.Shows("uprrprr");
  probe.id_count = own_count;
  const std::string_view own_prefix = std::exchange(probe.id_prefix, "toolu_01-0123456789abcde");
  shown->foreign_ids = probe.Shows("ucr");
  probe.id_prefix = {};
  shown->bare_calls = probe.Shows("ucr");
  probe.id_prefix = own_prefix;
}

// Granite 3 tells the model how to write calls, and leaves past ones to the content of messages.
void FindCallList(std::string_view source, ShownByTemplate* shown) {
  constexpr std::string_view kOpen = "<|tool_call|>", kClose = "<|/tool_call|>";
  if (shown->calls || shown->tools == ShownByTemplate::Tools::kNo) return;
  if (source.find(kOpen) != std::string_view::npos) shown->call_list_open = kOpen;
  if (source.find(kClose) != std::string_view::npos) shown->call_list_close = kClose;
}

void ProbeSpeakers(ConversationProbe& probe, ShownByTemplate* shown) {
  const bool calls = probe.Shows("ucr");
  shown->system_message = probe.Shows("su");
  shown->systems_in_a_row = probe.Shows("ssu");
  shown->developer_first = probe.Shows("du");
  shown->developer_later = probe.Shows("sdu") && probe.Appends("sua", "du");
  shown->late_system = probe.Appends("sua", "su") && probe.Appends("su", "s");
  shown->without_user = probe.Shows("s");
  shown->assistant_first = probe.Shows("au") && (!calls || probe.Shows("cr"));
  shown->users_in_a_row = probe.Shows("uu");
  shown->assistants_in_a_row = probe.Shows("uaau");
  shown->empty_messages = probe.Shows("uAu") && probe.Shows("uaU");
  shown->other_roles = probe.Shows("ou");
}

void ProbeImages(ConversationProbe& probe, ShownByTemplate* shown) {
  shown->image_text = probe.TextOfImage("u", 0);
  if (shown->image_text.empty()) return;
  shown->system_images = shown->WritesForImage(probe.TextOfImage("su", 0));
  shown->result_images = shown->WritesForImage(probe.TextOfImage("ucr", 2));
}

}  // namespace

ShownByTemplate FindShownByTemplate(const ChatTemplate& parsed) {
  ShownByTemplate shown;
  shown.arguments = FindToolArgumentForm(parsed);
  ConversationProbe probe(parsed, shown);
  ProbeTools(probe, &shown);
  if (!probe.Shows("u") && !probe.Shows("su")) {
    shown.part_members = true;
    shown.string_content = false;
    shown.string_content = !probe.Shows("u");
  }
  ProbeCalls(probe, &shown);
  FindCallList(parsed.source(), &shown);
  // If not even the simplest conversation is shown, no other order of its messages would help.
  if (probe.Shows("uau")) ProbeSpeakers(probe, &shown);
  ProbeImages(probe, &shown);
  return shown;
}

}  // namespace kvasir
