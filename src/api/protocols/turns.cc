#include "api/protocols/turns.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "text/chat/members.h"

namespace kvasir {
namespace {

using jinja::Value;

Value Joined(const std::vector<std::string>& texts) {
  return UntrustedString(fmt::format("{}", fmt::join(texts, "\n")));
}

Value AssistantMessage(const Turn& turn) {
  Value message =
      Value::Dict({{"role", UntrustedString("assistant")}, {"content", Joined(turn.texts)}});
  // A message beyond the size of a value is none, which the template reports.
  if (!turn.thoughts.empty() && message.is(jinja::Kind::kDict)) {
    message = message.With("reasoning_content", UntrustedString(turn.thoughts));
  }
  if (turn.calls.empty() || !message.is(jinja::Kind::kDict)) return message;
  jinja::ValueList calls;
  for (const Turn::Call& call : turn.calls) {
    calls.push_back(Value::Dict({{"id", UntrustedString(call.id)},
                                 {"type", UntrustedString("function")},
                                 {"function", Value::Dict({{"name", UntrustedString(call.name)},
                                                           {"arguments", call.arguments}})}}));
  }
  return message.With("tool_calls", Value::Sequence(std::move(calls)));
}

}  // namespace

Value MessagesOf(std::span<const Turn> turns) {
  using enum Turn::Role;
  jinja::ValueList messages;
  for (auto turn = turns.begin(); turn != turns.end();) {
    if (turn->role == kAssistant) {
      messages.push_back(AssistantMessage(*turn++));
    } else if (turn->role == kTool) {
      messages.push_back(Value::Dict({{"role", UntrustedString("tool")},
                                      {"tool_call_id", UntrustedString(turn->call_id)},
                                      {"content", Joined(turn->texts)}}));
      ++turn;
    } else {
      const auto next = std::find_if(turn, turns.end(), [](auto& t) { return t.role != kSystem; });
      const bool within_turn = !messages.empty() && (turn - 1)->role == kTool &&
                               (next == turns.end() || next->role != kUser);
      const Turn::Role role = messages.empty() || within_turn ? turn->role : kUser;
      std::vector<std::string> texts;
      for (; turn != turns.end() && (turn->role == role || turn->role == kSystem); ++turn) {
        texts.insert(texts.end(), turn->texts.begin(), turn->texts.end());
      }
      messages.push_back(Value::Dict({{"role", UntrustedString(role == kUser ? "user" : "system")},
                                      {"content", Joined(texts)}}));
    }
  }
  return Value::Sequence(std::move(messages));
}

}  // namespace kvasir
