#include "server/flags/thinking_flags.h"

#include "text/jinja/json.h"

namespace kvasir {

ChatDefaults ThinkingFlags::Defaults() const {
  jinja::Value variables = jinja::Value::Dict({});
  for (const std::string& text : template_variables) {
    const StatusOr<jinja::Value> given = jinja::ParseJson(text);
    if (!given.ok() || !given->is(jinja::Kind::kDict)) continue;  // CLI11 turns {} into no value.
    for (const auto& [name, value] : given->dict().entries) {
      variables = variables.With(name.view(), value);
    }
  }
  const StatusOr<std::tm> date = ParseIsoTime(template_date);
  return {variables, budget_tokens, preserves, date.ok() ? std::optional(*date) : std::nullopt};
}

}  // namespace kvasir
