// Turn: a message of a protocol whose messages are lists of blocks or items, sorted into what chat
// templates know. Turns are written out here in the form that templates read.
//
// Views point into the parsed body of the request. Thread: pure functions. Cost: linear.
#ifndef KVASIR_PROTOCOL_TURNS_H_
#define KVASIR_PROTOCOL_TURNS_H_

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "text/jinja/value.h"

namespace kvasir {

struct Turn {
  enum class Role : uint8_t { kSystem, kUser, kAssistant, kTool };
  struct Call {
    std::string_view id;
    std::string name;
    jinja::Value arguments;  // An object, or its text.
  };

  Role role = Role::kUser;
  std::vector<std::string> texts = {};  // The content, in parts that line breaks will join.
  std::string thoughts = {};            // Only the assistant's are shown,
  std::vector<Call> calls = {};         // and only its calls.
  std::string_view call_id = {};        // The call that a tool answers.
  jinja::ValueList given_parts = {};    // As PartsWithMembers (content_parts.h) returns them.
};

// ChatInput::messages for these turns.
//
// Agents send several messages of the user in a row, and instructions anywhere. Many chat templates
// refuse that. So neighbouring messages of the user become one, as do instructions at the beginning,
// and later instructions become words of the user. Instructions and reminders after the result of a
// tool stay apart, because they begin no new turn (text/chat/history_fit.h). The beginning of a
// conversation stays the same when it goes on, so that its KV is found again.
// In the first question, instructions come before the user's words, because sessions share them.
jinja::Value MessagesOf(std::span<const Turn> turns);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_TURNS_H_
