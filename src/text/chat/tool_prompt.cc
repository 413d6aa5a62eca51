#include "text/chat/tool_prompt.h"

#include <fmt/core.h>

#include <string>
#include <unordered_map>
#include <utility>

#include "text/chat/answer_format.h"
#include "text/chat/chat_template.h"
#include "text/jinja/json.h"
#include "text/jinja/runtime.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

// Whether the template shows `text` in the prompt of this small conversation.
bool Shows(const ChatTemplate& parsed, std::string_view messages, std::string_view text) {
  ChatInput input;
  input.messages = jinja::ParseJson(messages).value();
  input.tools = jinja::ParseJson(
                    R"([{"type": "function", "function": {"name": "kvtool", "description": "d", )"
                    R"("parameters": {"type": "object", "properties": {"p": {"type": "string", )"
                    R"("description": "d"}}, "required": ["p"]}}}])")
                    .value();
  input.now = ParseIsoTime("2026-01-02T03:04:05").value();
  const ChatTemplateLimits limits = {
      .steps = 200'000, .value_bytes = 16 << 20, .output_bytes = 1 << 20};
  const StatusOr<TracedText> prompt = parsed.Render(input, limits);
  return prompt.ok() && prompt->view().find(text) != std::string_view::npos;
}

StatusOr<std::string> JsonText(const Value& value) {
  if (value.is(Kind::kString)) return std::string(value.view());
  jinja::Runtime runtime({}, std::nullopt);
  KV_ASSIGN_OR_RETURN(const TracedText text, jinja::DumpJson(runtime, value, {}));
  return text.bytes();
}

std::string_view RoleOf(const Value& message) { return message.dict().Find("role")->view(); }

std::string ContentOf(const Value& message) {
  const Value* const content = message.dict().Find("content");
  if (content == nullptr || !content->is(Kind::kString)) return "";
  return std::string(content->view());
}

Value Message(std::string_view role, const std::string& content) {
  return Value::Dict(
      {{"role", Value::String(role, true)}, {"content", Value::String(content, false)}});
}

StatusOr<std::string> Instructions(const Value& tools) {
  std::string text = "You can call these functions:\n<tools>\n";
  for (const Value& tool : tools.items()) {
    KV_ASSIGN_OR_RETURN(const std::string json, JsonText(tool));
    text += json + '\n';
  }
  text += fmt::format(
      "</tools>\n\nTo call a function, write its name and arguments as JSON between {0} and {1}:\n"
      "{0}\n{{\"name\": \"function_name\", \"arguments\": {{\"argument\": \"value\"}}}}\n{1}\n\n"
      "The next message has the result. If no function helps, answer without a call.",
      kToolCallOpen, kToolCallClose);
  return text;
}

// Puts the functions into the system message, or into the first message if there can be none.
StatusOr<jinja::ValueList> WithInstructions(const ShownByTemplate& shown, const Value& tools,
                                            jinja::ValueList messages) {
  const bool has_system = !messages.empty() && RoleOf(messages[0]) == "system";
  if (shown.tools == ShownByTemplate::Tools::kBesideSystemMessage) {
    if (!has_system) messages.insert(messages.begin(), Message("system", ""));
    return messages;
  }
  KV_ASSIGN_OR_RETURN(std::string text, Instructions(tools));
  if (!has_system && shown.system_message) {
    messages.insert(messages.begin(), Message("system", text));
  } else if (!messages.empty()) {
    const std::string content = ContentOf(messages[0]);
    // What the client wrote to the model comes first; a question is better placed at the end.
    text = has_system ? content + "\n\n" + text : text + "\n\n" + content;
    messages[0] = messages[0].With("content", Value::String(text, false));
  }
  return messages;
}

// A message of the assistant with its calls as text.
StatusOr<Value> WithCallsAsText(const Value& message, const Value& calls) {
  std::string text = ContentOf(message);
  for (const Value& call : calls.items()) {
    const Value* const function = call.is(Kind::kDict) ? call.dict().Find("function") : nullptr;
    if (function == nullptr || !function->is(Kind::kDict)) continue;
    const Value* const name = function->dict().Find("name");
    const Value* const arguments = function->dict().Find("arguments");
    if (name == nullptr) continue;
    KV_ASSIGN_OR_RETURN(const std::string json, arguments == nullptr ? "{}" : JsonText(*arguments));
    KV_ASSIGN_OR_RETURN(const std::string quoted, JsonText(Value::Sequence({*name})));
    text += fmt::format("{}{}\n{{\"name\": {}, \"arguments\": {}}}\n{}", text.empty() ? "" : "\n",
                        kToolCallOpen, quoted.substr(1, quoted.size() - 2), json, kToolCallClose);
  }
  auto changed = std::make_shared<jinja::DictObject>();
  for (const auto& [key, value] : message.dict().entries) {
    if (key.view() != "tool_calls") changed->Set(key, value);
  }
  changed->Set(Value::String("content", false), Value::String(text, false));
  return Value::Dict(std::move(changed));
}

// Results become messages of the user. Those of parallel calls become one message, because many
// templates want users and assistants to alternate.
// Takes the results from messages[*i] on, and leaves *i at the last one.
Value ResultsAsText(const jinja::ValueList& messages, size_t* i) {
  std::string text;
  for (;; ++*i) {
    text += fmt::format("<tool_response>\n{}\n</tool_response>", ContentOf(messages[*i]));
    if (*i + 1 == messages.size() || RoleOf(messages[*i + 1]) != "tool") break;
    text += '\n';
  }
  return Message("user", text);
}

// Some templates print the name of the function beside its result, but clients of OpenAI's API send
// only the id of the call.
class ResultNames {
 public:
  void NoteCalls(const Value& calls) {
    names_.clear();
    for (const Value& call : calls.items()) {
      if (!call.is(Kind::kDict)) continue;
      const Value* const id = call.dict().Find("id");
      const Value* const function = call.dict().Find("function");
      if (id == nullptr || !id->is(Kind::kString) || function == nullptr) continue;
      const Value* const name = function->is(Kind::kDict) ? function->dict().Find("name") : nullptr;
      if (name != nullptr) names_.emplace(id->view(), *name);
    }
  }

  Value AddTo(const Value& result) const {
    const Value* const id = result.dict().Find("tool_call_id");
    if (result.dict().Find("name") != nullptr || id == nullptr || !id->is(Kind::kString)) {
      return result;
    }
    const auto found = names_.find(std::string(id->view()));
    return found == names_.end() ? result : result.With("name", found->second);
  }

 private:
  std::unordered_map<std::string, Value> names_;  // By the ids of the last calls.
};

}  // namespace

ShownByTemplate FindShownByTemplate(const ChatTemplate& parsed) {
  ShownByTemplate shown;
  if (!Shows(parsed, R"([{"role": "user", "content": "u"}])", "kvtool")) {
    constexpr std::string_view kWithSystem =
        R"([{"role": "system", "content": "kvsystem"}, {"role": "user", "content": "u"}])";
    shown.tools = Shows(parsed, kWithSystem, "kvtool")
                      ? ShownByTemplate::Tools::kBesideSystemMessage
                      : ShownByTemplate::Tools::kNo;
    shown.system_message = Shows(parsed, kWithSystem, "kvsystem");
  }
  const std::string call =
      R"([{"role": "user", "content": "u"}, {"role": "assistant", "content": "", "tool_calls": )"
      R"([{"id": "call00001", "type": "function", )"
      R"("function": {"name": "kvcall", "arguments": {"kvargument": "v"}}}]})";
  const std::string with_result =
      call +
      R"(, {"role": "tool", "name": "kvcall", "tool_call_id": "call00001", "content": "123454321"}])";
  shown.calls = Shows(parsed, with_result, "kvargument") || Shows(parsed, call + "]", "kvargument");
  shown.results = Shows(parsed, with_result, "123454321");
  return shown;
}

StatusOr<Value> WithToolsAsText(const ShownByTemplate& shown, const Value& tools,
                                const Value& messages) {
  jinja::ValueList changed;
  ResultNames names;
  for (size_t i = 0; i < messages.items().size(); ++i) {
    const Value& message = messages.items()[i];
    const bool is_result = RoleOf(message) == "tool";
    const Value* const calls = message.dict().Find("tool_calls");
    const bool has_calls = calls != nullptr && calls->is_sequence(SequenceType::kList);
    if (has_calls) names.NoteCalls(*calls);
    if (is_result && !shown.results) {
      changed.push_back(ResultsAsText(messages.items(), &i));
    } else if (is_result) {
      changed.push_back(names.AddTo(message));
    } else if (has_calls && !shown.calls) {
      KV_ASSIGN_OR_RETURN(Value with_calls, WithCallsAsText(message, *calls));
      changed.push_back(std::move(with_calls));
    } else {
      changed.push_back(message);
    }
  }
  if (shown.tools != ShownByTemplate::Tools::kYes && tools.is_sequence(SequenceType::kList) &&
      !tools.items().empty()) {
    KV_ASSIGN_OR_RETURN(changed, WithInstructions(shown, tools, std::move(changed)));
  }
  return Value::Sequence(std::move(changed));
}

}  // namespace kvasir
