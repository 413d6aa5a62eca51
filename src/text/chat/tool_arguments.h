// The two forms of tool call arguments. Some chat templates expect an object, which they print with
// tojson or piece by piece. Others expect the JSON text that the model wrote, and print it as it
// is.
//
// A template that gets the wrong form fails, prints Python or quotes the text twice. So a
// conversation with one call is rendered in both forms, and the form that works is kept.
//
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_TOOL_ARGUMENTS_H_
#define KVASIR_TEXT_CHAT_TOOL_ARGUMENTS_H_

#include <cstdint>
#include <string_view>

#include "base/status.h"
#include "text/jinja/value.h"

namespace kvasir {

class ChatTemplate;

enum class ToolArgumentForm : uint8_t {
  kAsGiven,  // Both forms give the same prompt, or the template prints no calls.
  kObject,
  kJsonText,
};

// "object", "JSON text" or "as given", for messages.
std::string_view NameOf(ToolArgumentForm form);

// The form that `parsed` expects. Renders it up to eight times, with small limits.
ToolArgumentForm FindToolArgumentForm(const ChatTemplate& parsed);

// `message` with the arguments of its calls in `form`. Objects become text as json.dumps writes
// them. Text that is a JSON object becomes that object. Text that stays text loses the \u escapes
// that JSON does not require: clients add them, and models seldom write them. All else stays as it is.
// `value_count` adds up the values that were read from text in one conversation.
// kResourceExhausted: they are more than jinja::kMaxInnerJsonValues.
StatusOr<jinja::Value> WithToolArguments(const jinja::Value& message, ToolArgumentForm form,
                                         size_t* value_count);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_TOOL_ARGUMENTS_H_
