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

std::string TemplateDateProblem(const std::string& text) {
  const bool has_form = text.size() == 10 && text[4] == '-' && text[7] == '-' &&
                        text.find_first_not_of("0123456789-") == std::string::npos;
  if (has_form && ParseIsoTime(text).ok()) return "";
  return fmt::format("'{}' is no date; give YYYY-MM-DD, such as 2026-01-31", text);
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
  options.AddFlag("--preserve-reasoning", &preserves_,
                  "Keep the reasoning of earlier turns in the prompt, so that their KV is reused");
  options
      .Add("--template-date", &date_,
           "The date for chat templates that print one, so that KV outlasts midnight (default: "
           "today)")
      .Type("YYYY-MM-DD")
      .Check(TemplateDateProblem);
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
  const StatusOr<std::tm> date = ParseIsoTime(date_);
  return {variables, budget_tokens_, preserves_, date.ok() ? std::optional(*date) : std::nullopt};
}

}  // namespace kvasir
