#include "protocol/turns.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <utility>

#include "text/chat/content_form.h"
#include "text/chat/history_fit.h"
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

Value MergedMessage(Turn::Role role, std::span<const Turn> turns, bool instructions_first) {
  std::vector<std::string> texts, instructions;
  jinja::ValueList parts;
  for (const Turn& turn : turns) {
    parts.insert(parts.end(), turn.given_parts.begin(), turn.given_parts.end());
    if (turn.role != role)
      instructions.insert(instructions.end(), turn.texts.begin(), turn.texts.end());
    if (turn.role == role || !instructions_first)
      texts.insert(texts.end(), turn.texts.begin(), turn.texts.end());
  }
  if (instructions_first) texts.insert(texts.begin(), instructions.begin(), instructions.end());
  Value message =
      Value::Dict({{"role", UntrustedString(role == Turn::Role::kUser ? "user" : "system")},
                   {"content", Joined(texts)}});
  if (!parts.empty() && message.is(jinja::Kind::kDict))
    message = message.With(kGivenParts, Value::Sequence(std::move(parts)));
  if (instructions.empty() || !message.is(jinja::Kind::kDict)) return message;
  return message.With(kMergedInstructions, Joined(instructions));
}

// Whether only instructions and reminders come before the next answer or result.
bool OnlyRemind(std::span<const Turn> turns) {
  for (const Turn& turn : turns) {
    if (turn.role == Turn::Role::kAssistant || turn.role == Turn::Role::kTool) break;
    if (turn.role == Turn::Role::kUser && !IsOnlyReminders(Joined(turn.texts).view())) return false;
  }
  return true;
}

}  // namespace

Value MessagesOf(std::span<const Turn> turns) {
  using enum Turn::Role;
  jinja::ValueList messages;
  bool within_turn = false;
  for (auto turn = turns.begin(); turn != turns.end();) {
    if (turn->role == kAssistant) {
      messages.push_back(AssistantMessage(*turn++));
      within_turn = false;
    } else if (turn->role == kTool) {
      messages.push_back(Value::Dict({{"role", UntrustedString("tool")},
                                      {"tool_call_id", UntrustedString(turn->call_id)},
                                      {"content", Joined(turn->texts)}}));
      within_turn = OnlyRemind({++turn, turns.end()});
    } else {
      const Turn::Role role = messages.empty() || within_turn ? turn->role : kUser;
      const auto end = std::find_if(turn, turns.end(), [&](const Turn& next) {
        return next.role != role && (next.role != kSystem || within_turn);
      });
      const bool is_first =
          messages.empty() || (messages.size() == 1 && IsInstruction(messages[0]));
      messages.push_back(MergedMessage(role, {turn, end}, /*instructions_first=*/is_first));
      turn = end;
    }
  }
  return Value::Sequence(std::move(messages));
}

}  // namespace kvasir
