// Rewrites a conversation so that a chat template accepts it and shows all of its text.
//
// An agent sends its history again with every request, so a history that is refused once ends the
// conversation. Only what the template cannot show is changed (shown_by_template.h). A message is
// rewritten from itself and its neighbours, so the beginning of a prompt stays the same when the
// conversation goes on. docs/dev/TEXT_DESIGN.md lists the changes.
//
// `messages` is a list of objects, each with a string "role". Thread: pure functions. Cost: linear.
#ifndef KVASIR_TEXT_CHAT_HISTORY_FIT_H_
#define KVASIR_TEXT_CHAT_HISTORY_FIT_H_

#include <span>
#include <string_view>

#include "base/status.h"
#include "text/chat/shown_by_template.h"
#include "text/jinja/value.h"

namespace kvasir {

// Agents put notes for the model into messages of the user, between <system-reminder> tags.
bool IsOnlyReminders(std::string_view text);

// Whether the role is "system" or "developer".
bool IsInstruction(const jinja::Value& message);
// Whether this is a message of the user. An agent's reminders after a result begin no new turn.
bool BeginsTurn(std::span<const jinja::Value> messages, size_t index);

// If instructions were merged into a message of the user, this member repeats them, so that
// truncation can keep them. Templates do not get it.
inline constexpr std::string_view kMergedInstructions = "kvasir_instructions";

// `tools` is a list, or none. Thoughts are read from "reasoning_content".
// kResourceExhausted: the conversation is too large for a template.
StatusOr<jinja::Value> FitHistory(const ShownByTemplate& shown, const jinja::Value& tools,
                                  const jinja::Value& messages);

// The last resort: the first instructions, and all other messages as one text of the user. With
// `keep_last`, the last message stays as it is, so that it can be continued.
StatusOr<jinja::Value> AsTranscript(const jinja::Value& messages, bool keep_last);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_HISTORY_FIT_H_
