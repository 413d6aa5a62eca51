#include "cli/thinking_flags.h"

#include <fmt/core.h>

#include <cstdint>

#include "text/jinja/json.h"

namespace kvasir {
namespace {

std::string TemplateVariablesProblem(const std::string& text) {
  const StatusOr<jinja::Value> parsed = jinja::ParseJson(text);
  if (parsed.ok() && parsed->is(jinja::Kind::kDict)) return "";
  return fmt::format(R"(the value {}; give an object such as '{{"enable_thinking": false}}')",
                     parsed.ok() ? fmt::format("is {}", jinja::JsonTypeName(*parsed))
                                 : std::string(MessageOf(parsed.status())));
}

}  // namespace

void ThinkingFlags::Register(Options& options) {
  options
      .Add("--chat-template-kwargs", &variables_,
           R"(Variables for the chat template, such as {"enable_thinking": false}; repeatable)")
      .Type("JSON")
      .Check(TemplateVariablesProblem);
  options
      .Add("--reasoning-budget", &budget_tokens_,
           "Maximum reasoning tokens (default: -1, no limit)")
      .Type("N")
      .Range(-1, INT32_MAX);
}

ChatDefaults ThinkingFlags::Defaults() const {
  jinja::Value variables = jinja::Value::Dict({});
  for (const std::string& text : variables_) {
    const StatusOr<jinja::Value> given = jinja::ParseJson(text);
    if (!given.ok() || !given->is(jinja::Kind::kDict)) continue;  // CLI11 turns {} into no value.
    for (const auto& [name, value] : given->dict().entries) {
      variables = variables.With(name.view(), value);
    }
  }
  return {variables, budget_tokens_};
}

}  // namespace kvasir
