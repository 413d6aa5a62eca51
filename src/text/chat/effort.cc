#include "text/chat/effort.h"

#include <fmt/core.h>

#include <algorithm>
#include <string>

#include "text/chat/chat_template.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr std::string_view kLevelVariables[] = {"reasoning_effort", "thinking_effort",
                                                "reasoning_strength"};
constexpr std::string_view kNoThinkLevel =
    "no_think";  // Hunyuan's word for "none", and its default.
constexpr size_t kLowLevel = 2;
constexpr size_t kHighLevel = 4;
// For templates that count tokens, by level. -1: no limit.
constexpr std::array<int64_t, kEffortLevels.size()> kLevelBudgets = {0,  512, 1024, 4096,
                                                                     -1, -1,  -1};

bool QuotesLevel(const ChatTemplate& parsed, std::string_view word) {
  return parsed.source().find(fmt::format("'{}'", word)) != std::string::npos ||
         parsed.source().find(fmt::format("\"{}\"", word)) != std::string::npos;
}

bool AcceptsLevel(const ChatTemplate& parsed, std::string_view word) {
  ChatInput input;
  input.messages = jinja::ParseJson(R"([{"role": "user", "content": "u"}])").value();
  input.variables = jinja::Value::Dict({});
  for (const std::string_view name : kLevelVariables) {
    input.variables = input.variables.With(name, jinja::Value::String(word, /*trusted=*/false));
  }
  input.now = ParseIsoTime("2026-01-02T03:04:05").value();
  input.adapt_tools = false;
  return parsed.Render(input, {.steps = 200'000, .value_bytes = 16 << 20, .output_bytes = 1 << 20})
      .ok();
}

}  // namespace

EffortWords FindEffortWords(const ChatTemplate& parsed) {
  EffortWords given = kEffortLevels;
  const auto quotes = [&](std::string_view word) { return QuotesLevel(parsed, word); };
  // A template that names no level passes any word on.
  if (std::none_of(given.begin() + 1, given.end(), quotes)) return given;
  if (quotes(kNoThinkLevel)) given[0] = kNoThinkLevel;
  // Templates that print the level name only their default, but all such models know these three.
  std::array<bool, kEffortLevels.size()> known{};
  for (size_t i = 0; i < given.size(); ++i) {
    known[i] =
        (quotes(given[i]) || (i >= kLowLevel && i <= kHighLevel)) && AcceptsLevel(parsed, given[i]);
  }
  EffortWords words = given;
  for (size_t level = 0; level < words.size(); ++level) {
    size_t least = words.size();
    // A request for some thought never gets none. Between two levels, it gets the higher one.
    for (size_t i = std::min<size_t>(level, 1); i < words.size(); ++i) {
      const size_t distance = std::max(i, level) - std::min(i, level);
      if (!known[i] || distance > least) continue;
      least = distance;
      words[level] = given[i];
    }
  }
  return words;
}

void AddEffortVariables(const Effort& effort, const EffortWords& words,
                        std::vector<std::pair<std::string_view, jinja::Value>>* variables) {
  using jinja::Value;
  if (!effort.thinks.has_value()) return;
  const bool thinks = *effort.thinks;
  variables->emplace_back("enable_thinking", Value::Bool(thinks));
  variables->emplace_back("thinking", Value::Bool(thinks));
  variables->emplace_back("thinking_mode", Value::String(thinks ? "enabled" : "disabled", false));
  std::optional<size_t> level = thinks ? effort.level : 0;
  if (!level.has_value() && words[0] == kNoThinkLevel) level = kHighLevel;
  if (level.has_value()) {
    for (const std::string_view name : kLevelVariables) {
      variables->emplace_back(name, Value::String(words[*level], /*trusted=*/false));
    }
  }
  if (thinks && effort.budget_tokens.has_value()) {
    variables->emplace_back("thinking_budget", Value::Int(*effort.budget_tokens));
  } else if (level.has_value()) {
    variables->emplace_back("thinking_budget", Value::Int(kLevelBudgets[*level]));
  }
}

}  // namespace kvasir
