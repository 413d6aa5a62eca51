#include "text/chat/tool_prompt.h"

#include <fmt/core.h>

#include "text/chat/answer_format.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/jinja/runtime.h"

namespace kvasir {

StatusOr<std::string> ShownJson(const jinja::Value& value) {
  if (value.is(jinja::Kind::kString)) return std::string(value.view());
  jinja::Runtime runtime({}, std::nullopt);
  KV_ASSIGN_OR_RETURN(const TracedText text, jinja::DumpJson(runtime, value, {}));
  return text.bytes();
}

StatusOr<std::string> ToolsAsText(const jinja::Value& tools) {
  std::string text = "You can call these functions:\n<tools>\n";
  for (const jinja::Value& tool : tools.items()) {
    KV_ASSIGN_OR_RETURN(const std::string json, ShownJson(tool));
    text += json + '\n';
  }
  text += fmt::format(
      "</tools>\n\nTo call a function, write its name and arguments as JSON between {0} and {1}:\n"
      "{0}\n{{\"name\": \"function_name\", \"arguments\": {{\"argument\": \"value\"}}}}\n{1}\n\n"
      "The next message has the result. If no function helps, answer without a call.",
      kToolCallOpen, kToolCallClose);
  return text;
}

StatusOr<std::string> CallAsJson(const jinja::Value& call) {
  const jinja::Value* const function = FindMember(call, "function");
  const jinja::Value* const name = function == nullptr ? nullptr : FindMember(*function, "name");
  if (name == nullptr) return std::string();
  const jinja::Value* const arguments = FindMember(*function, "arguments");
  KV_ASSIGN_OR_RETURN(const std::string json, arguments == nullptr ? "{}" : ShownJson(*arguments));
  KV_ASSIGN_OR_RETURN(const std::string quoted, ShownJson(jinja::Value::Sequence({*name})));
  return fmt::format(R"({{"name": {}, "arguments": {}}})", quoted.substr(1, quoted.size() - 2),
                     json);
}

StatusOr<std::string> CallAsText(const jinja::Value& call) {
  KV_ASSIGN_OR_RETURN(const std::string json, CallAsJson(call));
  return json.empty() ? json : fmt::format("{}\n{}\n{}", kToolCallOpen, json, kToolCallClose);
}

std::string ResultAsText(std::string_view result) {
  return fmt::format("<tool_response>\n{}\n</tool_response>", result);
}

}  // namespace kvasir
